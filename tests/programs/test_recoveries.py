"""Tests that real programs recover under Gary as they do under Compose, or with the command that Gary names."""

from __future__ import annotations

import contextlib
import re
from collections.abc import Iterator

import pytest

from tests.engines.hosts import cluster
from tests.engines.requirement import require_btrfs, require_engines
from tests.programs import images
from tests.programs.clients import PostgreSQL, Program, Redis, Sentinel
from tests.programs.images import Image
from tests.programs.project import Project, directory_on_disks

pytestmark = [pytest.mark.engine, pytest.mark.soak]


@contextlib.contextmanager
def on_one_host(kind: type[Program], *more: Image) -> Iterator[Program]:
    require_engines()
    require_btrfs()
    with cluster(1, has_disks=True) as hosts, directory_on_disks(hosts) as parent:
        (host,) = hosts.start_agents(1)
        for image in (*kind.images, *more):
            image.give_to(host)
        yield kind(Project(hosts, parent, kind.name))


def test_postgresql_finishes_a_crash_recovery_that_outlasts_its_health_check() -> None:
    with on_one_host(PostgreSQL) as postgres:
        project = postgres.project
        with project.editing() as file:
            check = {"test": "psql -h /tmp -U postgres -c 'SELECT 1'", "interval": "1s", "retries": 2}
            environment = {"POSTGRES_PASSWORD": "change-me", "PGPASSWORD": "change-me"}
            file["services"]["postgres"] |= {"healthcheck": check, "environment": environment, "cpus": 0.2}
        project.deploy()
        postgres.set_up()
        postgres.write(["committed"])
        rows = "CREATE TABLE large (n int PRIMARY KEY); INSERT INTO large SELECT generate_series(1, 1500000)"
        host, container = project.container("postgres")
        host.docker("update", "--cpus", "2", container.id)
        project.run("postgres", "psql", "-h", "/tmp", "-U", "postgres", "-c", rows)
        host.docker("update", "--cpus", "0.1", container.id)

        host.docker("kill", container.id)
        status = ("status", project.name)
        project.eventually(lambda: "replica_not_healthy" in str(host.agent.gary(*status)), "the slow start is reported")
        assert project.retry(postgres.read, "a read after the recovery") == {"committed"}
        logs = host.agent.run("logs", project.name).output
        assert logs.count("automatic recovery in progress") == 1, logs


def test_redis_starts_from_the_named_snapshot_after_a_newer_version_has_written_its_dump() -> None:
    with on_one_host(Redis, images.NEWER_REDIS) as redis:
        project, agent = redis.project, redis.project.origin.agent
        settings = {"deploy": {"update_config": {"failure_action": "rollback"}}, "x-gary": {"replicate": True}}
        with project.editing() as file:
            file["services"]["redis"] = {"image": "redis:test", "volumes": ["./data:/data"], **settings}
        project.deploy()
        project.retry(lambda: redis.write(["in memory"]), "a write")

        with project.editing() as file:
            check = {"test": "false", "interval": "1s", "retries": 2}
            file["services"]["redis"] |= {"image": "newer-redis:test", "healthcheck": check}
        failed = agent.run("deploy", str(project.file), "--timeout", "40")
        assert "Can't handle RDB format version" in failed.talk
        advice = re.search(r"run: gary (restore \S+ --snapshot \w+)", failed.talk)
        assert advice is not None, failed.talk
        agent.gary(*advice[1].split())
        assert (
            project.retry(lambda: project.run("redis", "redis-cli", "SMEMBERS", "records"), "a read") == "in memory\n"
        )


def test_sentinel_promotes_a_replica_on_the_masters_host_that_it_knows_by_its_address() -> None:
    with on_one_host(Sentinel) as sentinel:
        project = sentinel.project
        for settings in project.origin.machine.outside(project.file.parent).glob("*/*.conf"):
            settings.write_text(re.sub(r".*announce.*\n", "", settings.read_text()))
        project.deploy()

        def master() -> str:
            return project.run("sentinel-1", "redis-cli", "-p", "26379", "SENTINEL", "GET-MASTER-ADDR-BY-NAME", "main")

        def replicas() -> str:
            return project.run("sentinel-1", "redis-cli", "-p", "26379", "SENTINEL", "REPLICAS", "main")

        project.eventually(lambda: "master-link-status\nok" in replicas(), "Sentinel reaches the replica")
        address = project.run("redis-2", "hostname", "-i").strip()
        project.run("redis-1", "redis-cli", "CLIENT", "PAUSE", "30000")
        project.eventually(lambda: master().split()[0] == address, "Sentinel has promoted the replica")
        assert project.run("redis-2", "redis-cli", "ROLE").split()[0] == "master"
