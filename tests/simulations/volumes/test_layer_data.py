"""A database outside a container's mounts keeps its host and its container, unless the file calls it a cache."""

from __future__ import annotations

import io
from dataclasses import replace

import pytest

from gary.spec import Mount, MountType, Partition, Payload, Service, Spec, to_json
from gary.spec.caches import as_cache
from tests.simulations.access.test_external_secrets import FILE, put
from tests.simulations.replicated import VOLUME
from tests.simulations.simulated_cli import run_gary
from tests.simulations.support import cluster_of, growth, is_whole, settled

pytestmark = pytest.mark.long

REDIS, SERVER = Service("db", image="redis"), Service("db", image="custom")
EDIT = (("EDITED", "1"),)


class Site:
    """``other`` is a member that does not run ``db/1``."""

    def __init__(self, service=REDIS, *written):
        self.cluster = cluster = settled(cluster_of(3, 1), Spec("shop", (service,)))
        ((self.home, self.id),) = self.containers()
        self.other = next(host for host in cluster.hosts if host is not self.home)
        if written:
            self.home.projects.changed[self.id] = list(written)
            cluster.run(70.0)

    def containers(self, slot="db/1"):
        now = self.cluster.clock.now
        return [(host, c.id) for host in self.cluster.hosts for c in host.engine.present(now) if c.labels.slot == slot]

    def is_kept(self):
        return self.containers() == [(self.home, self.id)]

    def ask(self, operation, **arguments):
        return self.cluster.command(self.other, operation, {"app": "shop", **arguments})

    def answer(self, operation, **arguments):
        return self.cluster.answer(
            self.other, operation, arguments if "spec" in arguments else {"app": "shop", **arguments}
        )

    def deploy(self, *services, **flags):
        return self.cluster.deploy(self.other, Spec("shop", services), **flags)


@pytest.mark.parametrize("how", ["kill", "shut_down"])
@pytest.mark.parametrize("arguments", [(REDIS,), (SERVER, "/var/lib/pg/global/pg_control")], ids=["command", "files"])
def test_a_database_waits_for_its_host_and_keeps_its_container(arguments, how):
    it = Site(*arguments)
    assert "db/1" in next(
        line for line in run_gary(it.cluster, it.other, "what-if", it.home.name)[1].splitlines() if "wait" in line
    )
    getattr(it.cluster, how)(it.home)
    it.cluster.run(120.0)
    assert (it.cluster.running(), [row["state"] for row in it.answer("status")["slots"]]) == ({}, ["held"])
    it.cluster.start(it.home)
    assert it.cluster.run_until(lambda: is_whole(it.cluster, it.other), 60.0, 1.0)
    it.cluster.run(30.0)
    assert (it.is_kept(), growth(it.cluster, 60.0)) == (True, [])


@pytest.mark.parametrize(
    "arguments",
    [(as_cache(REDIS), "/data/dump.rdb"), (replace(REDIS, command=("--save", "")),), (SERVER, "/app/uploads/a.png")],
    ids=["heal", "no saves", "other files"],
)
def test_a_cache_and_other_files_fail_over(arguments):
    it = Site(*arguments)
    it.cluster.kill(it.home)
    assert it.cluster.run_until(lambda: bool(it.cluster.running()), 60.0, 1.0)


@pytest.mark.parametrize("way", ["heal", "release"])
def test_an_operator_can_give_up_the_database_of_a_lost_host(way):
    it = Site()
    it.cluster.kill(it.home)
    it.cluster.run(30.0)
    if way == "heal":
        assert it.deploy(as_cache(REDIS)).error is None
    else:
        assert "its host deletes that with the container" in str(it.answer("release", slot="db/1")["notes"])
    assert it.cluster.run_until(lambda: bool(it.cluster.running()), 60.0, 1.0)


def test_a_drain_finds_a_new_database_and_neither_it_nor_a_stop_takes_that_away():
    it = Site(SERVER)
    it.home.projects.changed[it.id] = ["/data/dump.rdb"]
    assert "shop/db/1" in run_gary(it.cluster, it.home, "drain", "--timeout", "5")[1]
    it.cluster.run(20.0)
    assert it.is_kept()
    run_gary(it.cluster, it.home, "undrain")
    assert it.ask("stop").error is None
    it.cluster.run(100.0)
    assert "Redis in /data" in str(it.deploy(replace(SERVER, environment=EDIT)).error)
    it.cluster.kill(it.home)
    assert it.ask("start").error is None
    it.cluster.run(60.0)
    it.cluster.start(it.home)
    assert it.cluster.run_until(lambda: is_whole(it.cluster, it.other), 60.0, 1.0)
    assert it.is_kept()


def test_no_command_replaces_the_container_unless_it_is_asked_to():
    it, web = Site(), Service("web", image="img")
    assert it.deploy(edited := replace(REDIS, environment=EDIT), new_data=True).error is None
    it.cluster.run(20.0)
    assert not it.is_kept()
    ((_, it.id),) = it.containers()
    refused = [it.deploy(REDIS), it.deploy(web, replace=True), it.ask("rollback"), it.ask("scale", services={"db": 0})]
    for each in refused:
        assert "db/1 has the data of Redis in /data" in str(each.error)
    assert "db will not move if its host fails, because it has a database" in str(
        it.answer("deploy", spec=to_json(Spec("shop", (edited, web))))
    )
    assert it.ask("restart").error is it.ask("scale", services={"db": 2}).error is None
    it.cluster.run(20.0)
    assert it.is_kept()
    assert it.deploy(as_cache(REDIS), web).error is None


def test_a_deploy_may_replace_the_container_if_it_uploads_the_data():
    it = Site()
    assert "is no volume" in str(it.deploy(replace(REDIS, mounts=(VOLUME,), partition=Partition.HOLD)).error)
    copy = Mount(MountType.BIND, "/p/db-data", "/data", beside="db-data", imprint="tree:1", payload=Payload.of(b"tar"))
    assert it.deploy(replace(REDIS, mounts=(copy,), partition=Partition.HOLD)).error is None
    it.cluster.run(20.0)
    assert it.deploy(replace(REDIS, mounts=(copy,), partition=Partition.HOLD, environment=EDIT)).error is None


def test_a_service_with_a_volume_is_not_moved_without_the_database_beside_it():
    it = Site(replace(SERVER, mounts=(VOLUME,), partition=Partition.HOLD), "/var/lib/mysql/ibdata1")
    assert "MySQL in /var/lib/mysql" in str(it.ask("move", slot="db/1").error)


def test_a_new_version_that_has_never_run_does_not_inherit_the_database():
    it = Site()
    for host in it.cluster.hosts:
        host.engine.start_error = "no such file"
    assert it.deploy(replace(REDIS, environment=EDIT), new_data=True).error is None
    it.cluster.run(10.0)
    assert it.deploy(replace(REDIS, environment=(("EDITED", "2"),))).error is None


def test_a_removal_says_that_the_database_is_deleted():
    it = Site()
    said = io.StringIO()
    assert run_gary(it.cluster, it.other, "remove", "shop", errors=said)[0] == 0
    assert (
        "data kept" in said.getvalue(),
        "deleted with its container: Redis in /data of db/1" in said.getvalue(),
    ) == (False, True)


def test_a_new_value_of_a_secret_waits_until_the_database_is_a_cache():
    it = Site()
    put(it.cluster, b"first")
    it.cluster.run(2.0)
    assert it.deploy(with_secret := replace(REDIS, files=(FILE,)), new_data=True).error is None
    it.cluster.run(20.0)
    ((_, it.id),) = it.containers()
    put(it.cluster, b"second")
    it.cluster.run(60.0)
    assert it.is_kept()
    assert it.deploy(as_cache(with_secret)).error is None
    it.cluster.run(60.0)
    assert not it.is_kept()
