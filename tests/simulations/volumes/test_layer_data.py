"""A database outside a container's mounts keeps its host and its container, unless the file calls it a cache."""

from __future__ import annotations

import io
from dataclasses import replace

import pytest

from gary.model.errors import CommandError
from gary.spec import Dependency, Mount, MountType, Network, Partition, Service, Spec, to_json
from gary.spec.caches import as_cache
from gary.spec.host_data import EMPTY
from tests.simulations.access.test_external_secrets import FILE, NAME, put
from tests.simulations.backups import test_backups as backups
from tests.simulations.networks import test_missing_networks as missing_networks
from tests.simulations.networks.test_renumbering import ROUTES_READ_S, A, B, cluster_with, routes_except
from tests.simulations.replicated import VOLUME, Replicated, database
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


@pytest.mark.parametrize(("directory", "is_refused"), [("/store", True), ("/data", False)])
def test_an_unsaved_redis_keeps_its_container_unless_it_will_save_into_its_anonymous_volume(directory, is_refused):
    redis = replace(REDIS, working_dir=directory, mounts=(Mount(MountType.VOLUME, "", "/data"),))
    site = Site(redis)
    site.cluster.run(5.0)
    edited = to_json(Spec("shop", (replace(redis, environment=EDIT),)))
    assert ("Redis in /store" in str(site.cluster.command(site.other, "deploy", {"spec": edited}).error)) is is_refused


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


def gary(cluster, host, *arguments):
    """Return the text of the command's error, or else its output."""
    said = io.StringIO()
    try:
        return run_gary(cluster, host, *arguments, errors=said)[1] + said.getvalue()
    except CommandError as error:
        return f"{error.message}; {error.hint}"


def deploy_with(it, project, directory, file, *flags):
    (project / directory / file).parent.mkdir(parents=True, exist_ok=True)
    (project / directory / file).write_text("keys")
    (project / "compose.yaml").write_text(
        f"name: shop\nservices: {{db: {{image: redis, volumes: ['./{directory}:/data']}}}}"
    )
    said = gary(it.cluster, it.other, "deploy", str(project / "compose.yaml"), "--detach", *flags)
    it.cluster.run(20.0)
    return said


def test_a_deploy_may_replace_the_container_only_if_it_uploads_the_files_of_the_database(tmp_path):
    it = Site()
    assert "is no volume" in str(it.deploy(replace(REDIS, mounts=(VOLUME,), partition=Partition.HOLD)).error)
    for file in ("README.md", "old/dump.rdb", "ibdata1"):
        assert "./data has no files of Redis" in deploy_with(it, tmp_path, "data", file)
    assert it.is_kept()
    deploy_with(it, tmp_path, "data", "dump.rdb")
    assert not it.is_kept()
    assert "is no volume" not in deploy_with(it, tmp_path, "data", "dump.rdb")


@pytest.mark.parametrize("imprint", ["tree:older", EMPTY])
def test_an_upload_does_not_count_if_the_host_would_use_its_own_directory(tmp_path, imprint):
    it = Site()
    it.home.files.own[str(tmp_path / "data")] = imprint
    assert f"{it.home.name} already has ./data" in deploy_with(it, tmp_path, "data", "dump.rdb")
    assert it.is_kept()
    deploy_with(it, tmp_path, "data", "dump.rdb", "--new-data")
    assert not it.is_kept()


def test_a_directory_from_before_a_rollback_does_not_replace_newer_keys(tmp_path):
    it = Site()
    deploy_with(it, tmp_path, "db-data", "dump.rdb")
    it.answer("rollback")
    it.cluster.run(20.0)
    ((it.home, it.id),) = it.containers()
    said = deploy_with(it, tmp_path, "db-data", "dump.rdb")
    assert ("in ./db-data is older" in said, "'./db-data-2:/data'" in said) == (True, True), said
    assert "./db-data is older" in str(it.ask("rollback", generation=2).error)
    assert it.is_kept()
    deploy_with(it, tmp_path, "db-data-2", "dump.rdb")
    assert not it.is_kept()


def test_a_restart_recreates_the_container_only_with_new_data():
    it = Site()
    assert "add --new-data" in gary(it.cluster, it.other, "restart", "shop", "--recreate")
    assert it.is_kept()
    gary(it.cluster, it.other, "restart", "shop", "--recreate", "--new-data")
    assert not it.is_kept()


def ids(cluster, slot="cache/1"):
    return [c.id for host in cluster.hosts for c in host.engine.present(cluster.clock.now) if c.labels.slot == slot]


@pytest.mark.parametrize(
    ("settings", "is_replaced"),
    [({}, False), ({"environment": EDIT}, True), ({"depends_on": (Dependency("db"),)}, True)],
    ids=["untouched", "edited", "dependent"],
)
def test_a_backup_names_the_database_and_a_restore_does_not_delete_it_unasked(settings, is_replaced):
    cache = Service("cache", image="redis")
    it = backups.Site(backups.shop(backups.DB, replace(cache, **settings)), hosts=1)
    cluster, host = it.cluster, it.member
    assert "Redis in /data of cache/1: it is in no volume" in it.backup()["left_out"]
    if "environment" in settings:
        assert cluster.deploy(host, backups.shop(backups.DB, cache), new_data=True).error is None
        cluster.run(20.0)
    before, generation = ids(cluster), it.state.effective
    for flag in ("--dry-run", "--yes"):
        assert ("add --new-data" in gary(cluster, host, "restore", "shop", flag)) == is_replaced
    assert (ids(cluster), it.state.effective == generation) == (before, is_replaced)
    if is_replaced:
        with pytest.raises(CommandError, match="would be deleted with its container"):
            it.restore()
        said = gary(cluster, host, "restore", "shop", "--yes", "--new-data")
        assert ("Redis in /data of cache/1 is not set aside" in said, ids(cluster) != before) == (True, True), said


def test_the_restore_of_a_snapshot_does_not_delete_a_database_beside_the_volume_unasked():
    it = Replicated()
    cluster, home = it.cluster, it.deploy(database())
    home.projects.changed[ids(cluster, "web/1")[0]] = ["/db/ibdata1"]
    cluster.run(20.0)
    snapshot = cluster.answer(home, "snapshots", {"app": "shop", "slot": "web/1"})["snapshots"][0]["id"]
    restore = ("restore", "shop/web", "--snapshot", snapshot, "--dry-run")
    assert "add --new-data" in gary(cluster, home, *restore)
    assert "web/1 of shop: " in gary(cluster, home, *restore, "--new-data")


def test_a_network_keeps_its_range_while_a_container_in_it_has_a_database():
    cluster = settled(cluster_with([A]), Spec("shop", (REDIS,)))
    before, cluster.hosts[0].private_network.routes = ids(cluster, "db/1"), routes_except([B])
    cluster.run(ROUTES_READ_S + 20.0)
    assert (ids(cluster, "db/1"), is_whole(cluster, cluster.hosts[0])) == (before, True)


@pytest.mark.parametrize("change", ["subnet", "owner"])
def test_a_deploy_does_not_replace_the_container_by_changing_its_network(change):
    web, db = Service("web", image="img", networks=("back",)), replace(REDIS, networks=("back",))
    db = db if change == "subnet" else replace(REDIS, network_mode="none", network_of="web")
    spec = Spec("shop", (db, web), networks=(Network("back"),))
    cluster = settled(cluster_of(1, 1, has_private_networks=True), spec)
    (host,), before = cluster.hosts, ids(cluster, "db/1")
    changed = replace(spec, services=(db, replace(web, environment=EDIT)))
    changed = replace(spec, networks=(Network("back", subnet="172.29.0.0/16"),)) if change == "subnet" else changed
    assert "would be deleted with its container" in str(cluster.deploy(host, changed).error)
    assert cluster.deploy(host, changed, new_data=True).error is None
    cluster.run(30.0)
    assert (ids(cluster, "db/1") != before, is_whole(cluster, host)) == (True, True)


def test_a_container_that_needs_another_address_stays_until_the_operator_chooses():
    cluster = missing_networks.deployed(backups.on(REDIS, "n1"), lacking=(0, 1))
    host, before = cluster.hosts[1], ids(cluster, "db/1")
    missing_networks.switch(cluster, is_on=True)
    (problem,) = cluster.answer(host, "status", {"app": "shop"})["problems"]
    assert (ids(cluster, "db/1"), problem["code"]) == (before, "no_network")
    assert "gary restart shop/db --recreate --new-data" in problem["fix"]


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
    status = it.answer("status")
    (problem,) = status["problems"]
    assert (it.is_kept(), status["state"], problem["code"]) == (True, "degraded", "secret_not_applied")
    assert f"secret {NAME}: " in problem["cause"]
    assert ("Redis in /data" in problem["cause"], "partition: heal" in problem["fix"]) == (True, True)
    assert "Redis in /data" in gary(it.cluster, it.other, "doctor")
    it.cluster.restart(it.home)
    it.cluster.run(30.0)
    assert growth(it.cluster, 70.0) == []
    assert it.answer("status")["problems"] == [problem]
    assert run_gary(it.cluster, it.other, "restart", "shop")[0] == 0
    assert it.deploy(as_cache(with_secret)).error is None
    it.cluster.run(60.0)
    assert (it.is_kept(), it.answer("status")["problems"]) == (False, [])
