"""A take-over lists the files that Compose's containers have outside their mounts, and leaves no database behind."""

from __future__ import annotations

from dataclasses import replace

import pytest

from gary.runtime.other_containers import OtherMount
from gary.spec import Mount, MountType, Service
from gary.spec.caches import as_cache
from tests.simulations.deploy.test_from_compose import composed, deploy, refusal, request, shop
from tests.simulations.support import cluster_of

SERVER = Service("db", image="custom")
REDIS = Service("db", image="redis")


def under_compose(service, *changed, mounts=(), **options):
    cluster = cluster_of(2, 1, **options)
    projects = cluster.hosts[1].projects
    projects.containers = [composed("db", *mounts, repository=f"docker.io/library/{service.image}")]
    projects.changed = {"shop-db-1": list(changed)}
    return cluster


@pytest.mark.parametrize(
    ("service", "changed", "said"),
    [
        (SERVER, "/var/lib/pg/global/pg_control", "PostgreSQL in /var/lib/pg,"),
        (SERVER, "/tmp/dump.rdb", "Redis in /tmp,"),
        (SERVER, "/dump.rdb", "copy its files with 'docker cp' to a mounted directory"),
        (REDIS, "/etc/motd", "add './db-data:/data' to the volumes of db"),
        (replace(SERVER, command=("sh", "-c", "valkey-server --dir /db")), "/etc/motd", "Redis in /db,"),
        (replace(REDIS, command=("--save", "", "--appendonly", "yes")), "/etc/motd", "Redis in /data,"),
    ],
)
def test_a_database_outside_the_mounts_is_not_taken_over(service, changed, said):
    cluster = under_compose(service, changed)
    assert said in refusal(cluster, shop(service), take_over=True)
    cluster.run(5.0)
    assert cluster.hosts[1].projects.stopped == []


@pytest.mark.parametrize("service", [replace(REDIS, command=("--dir", "/work")), replace(REDIS, working_dir="/work")])
def test_a_redis_that_will_save_beside_its_volume_is_not_taken_over(service):
    cluster = under_compose(service, mounts=(OtherMount("/data", volume="a" * 64),))
    assert "Redis in /work," in refusal(cluster, shop(service), take_over=True)


@pytest.mark.parametrize(
    ("service", "changed", "mounts"),
    [
        (as_cache(REDIS), ["/data/dump.rdb"], ()),
        (replace(REDIS, mounts=(Mount(MountType.TMPFS, "", "/data"),)), ["/data/dump.rdb"], ()),
        (replace(REDIS, command=("redis-server", "--save", "")), [], ()),
        (replace(REDIS, command=("redis-cli", "monitor")), [], ()),
        (REDIS, [], (OtherMount("/data", volume="a" * 64),)),
        (replace(REDIS, command=("redis-server", "--dir", "/db")), [], (OtherMount("/db", volume="a" * 64),)),
        (SERVER, ["/app/uploads/a.png"], ()),
    ],
)
def test_a_cache_and_other_files_are_only_listed(service, changed, mounts):
    cluster = under_compose(service, *changed, mounts=mounts)
    (container,) = request(cluster, shop(service), take_over=True, dry_run=True)["take_over"]["containers"]
    assert container["left_files"] == {"count": len(changed), "paths": changed}


@pytest.mark.long
def test_a_script_can_repeat_a_take_over_although_the_stop_has_written_a_dump():
    cluster = under_compose(SERVER)
    deploy(cluster, shop(SERVER), take_over=True)
    cluster.hosts[1].projects.changed["shop-db-1"] = ["/data/dump.rdb"]
    assert not deploy(cluster, shop(SERVER), take_over=True)["created"]
