"""Tests that real programs recover under Gary as they do under Compose."""

from __future__ import annotations

import contextlib
import re
from collections.abc import Iterator

import pytest

from tests.engines.hosts import cluster
from tests.engines.requirement import require_btrfs, require_engines
from tests.programs.clients import Program, Sentinel
from tests.programs.project import Project, directory_on_disks

pytestmark = [pytest.mark.engine, pytest.mark.soak]


@contextlib.contextmanager
def on_one_host(kind: type[Program]) -> Iterator[Program]:
    require_engines()
    require_btrfs()
    with cluster(1, has_disks=True) as hosts, directory_on_disks(hosts) as parent:
        (host,) = hosts.start_agents(1)
        for image in kind.images:
            image.give_to(host)
        yield kind(Project(hosts, parent, kind.name))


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
