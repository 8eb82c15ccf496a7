"""A drill passes only if the application comes back with its data, and it leaves nothing behind."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from gary.model.errors import CommandError, ErrorCode
from gary.protocol import operations as ops
from gary.runtime.memory import Behaviour
from gary.spec import BackupMethod, Healthcheck, Mount, MountType, RestartCondition, RestartPolicy, Spec
from gary.spec.host_data import UNKNOWN
from simulations.host import Host
from tests.gary.cli.dashboard.test_dashboard_views import has_red
from tests.simulations.backups.test_backups import DB, DUMPING, WEB, Site, on, shop
from tests.simulations.backups.test_replicated_backups import REPLICATED, ReplicatedSite
from tests.simulations.support import app, first_of, settled, soak

pytestmark = pytest.mark.long

COUNT = [{"service": "db", "command": ["count"]}]


class DrillSite(ReplicatedSite):
    """An application with a backup."""

    def __init__(self, spec: Spec, hosts: int = 1) -> None:
        super().__init__(spec, hosts=hosts, has_private_networks=True)
        self.backup()
        self.home, self.id = self.host("db/1"), self.status()["id"]
        self._before = self._traces()

    def drill(self, **arguments: Any) -> Any:
        *_, report = self.cluster.operator(self.home, wait_s=300.0).command(ops.DRILL, {"app": "shop", **arguments})
        return report

    def drilling(self) -> list[Host]:
        return [host for host in self.cluster.live() if len(host.agent.deployments) > 1]

    def is_as_before(self) -> bool:
        return self._traces() == self._before

    def _traces(self) -> object:
        hosts = [(sorted(host.agent.deployments), dict(host.data.contents)) for host in self.cluster.hosts]
        return hosts, self.cluster.started()


def test_drills_from_a_copy_and_a_backup_pass_and_change_nothing_but_the_status() -> None:
    it = DrillSite(shop(REPLICATED, WEB), hosts=2)
    for backup in (None, "newest"):
        it.starts.clear()
        report = it.drill(backup=backup)
        assert (report["passed"], report["failures"]) == (True, [])
        assert report["node_name"] != it.home.name
        assert it.first_start()
        assert [(row["name"], row["size_bytes"] == row["live_size_bytes"]) for row in report["volumes"]] == [
            ("shop_data", True)
        ]
        assert "no health check in db, web" in report["not_checked"]
        assert it.is_as_before()
    assert [(row["source"], row["passed"]) for row in it.status()["drills"]] == [("backup", True), ("copy", True)]
    assert it.status()["state"] == "whole"


def test_an_empty_dump_fails_the_check_and_a_damaged_repository_fails_the_drill() -> None:
    it = DrillSite(shop(DUMPING))
    it.store.check_output = lambda container: "1204" if container.labels.deployment == it.id else "0"
    report = it.drill(backup="newest", checks=COUNT)
    assert report["failures"] == ["the check in db failed: it printed 0 where the original has 1204"]
    assert [row["failure"] for row in it.status()["drills"]] == ["the check in db failed"]

    it.repository.error = "config or key is damaged"
    assert "damaged" in it.drill(backup="newest")["failures"][0]
    assert it.status()["drills"][0]["failure"] == "the backup could not be read"
    assert has_red(it.cluster, it.home) == [False, True]
    it.repository.error, it.repository.hangs = "", True
    assert it.drill(backup="newest", timeout_s=3)["failures"] == ["timed out after 3 s (reading the backup)"]
    assert it.is_as_before()


def test_a_database_that_exits_with_0_fails_the_drill() -> None:
    policy = RestartPolicy(RestartCondition.ON_FAILURE)
    it = DrillSite(shop(replace(DB, healthcheck=Healthcheck(("CMD", "true")), restart=policy)))
    it.home.engine.behave("db", Behaviour(ends_after_s=0.2, exit_code=0, healthy_after_s=5.0))
    assert it.drill(backup="newest")["failures"] == ["db/1 is not healthy: the server has exited with code 0"]


def test_a_failed_load_fails_the_drill_and_leaves_nothing_to_keep() -> None:
    it = DrillSite(shop(replace(DUMPING, backup=BackupMethod(dump=("dump",), load=("false",)))))
    report = it.drill(backup="newest", keep=True)
    assert "cannot load the dump of db/1" in report["failures"][0]
    assert it.status()["drills"][0]["failure"] == "the data could not be restored"
    assert (report["is_kept"], it.is_as_before()) == (False, True)


@pytest.mark.parametrize(("service", "passes"), [("db", False), soak("web", True)])
def test_a_service_that_is_left_out_fails_the_drill_if_it_has_data(service: str, passes: bool) -> None:
    it = DrillSite(shop(*(replace(each, privileged=each.name == service) for each in (DB, WEB))))
    report = it.drill(backup="newest")
    assert (report["passed"], [row["service"] for row in report["left_out"]]) == (passes, [service])


def test_a_kept_drill_survives_a_restart_takes_a_deploy_and_goes_with_its_data() -> None:
    it = DrillSite(shop(DB))
    assert it.drill(backup="newest", keep=True)["is_kept"]
    it.cluster.restart(it.home)
    it.cluster.run(1.0)
    with pytest.raises(CommandError, match="shop-drill exists"):
        it.drill(backup="newest")
    it.starts.clear()
    assert not it.cluster.deploy(it.home, replace(shop(replace(DB, image="db:2")), name="shop-drill")).error
    it.until(lambda: it.starts)
    assert len(it.first_start()) == 2
    assert it.cluster.answer(it.home, "status", {"app": "shop-drill"})["drill_of"] == "shop"
    assert it.cluster.answer(it.home, "remove", {"app": "shop-drill"})["kept_data"] == []
    it.until(it.is_as_before)


@pytest.mark.parametrize("after_s", first_of(5.0, 0.0, 1.0))
@pytest.mark.parametrize("end", ["ctrl-c", "crash", soak("crash of the relay")])
def test_an_interrupted_drill_is_removed(end: str, after_s: float) -> None:
    it = DrillSite(shop(DB), hosts=2)
    number = it.cluster.post(it.home, "drill", {"app": "shop", "backup": "newest", "keep": end == "ctrl-c"})
    it.until(it.drilling)
    it.cluster.run(after_s)
    if end == "ctrl-c":
        it.cluster.act(it.home, lambda agent, now: agent.cancel(number, now))
    else:
        it.cluster.kill(host := it.drilling()[0] if end == "crash" else it.home, with_host=False)
        it.cluster.start(host)
    it.until(it.is_as_before, 30.0)
    if end == "crash":
        it.until(lambda: it.home.replies[number][-1].error, 30.0)
    assert "drills" not in it.status()


def test_a_refused_drill_is_no_result_and_spares_an_application_with_its_name() -> None:
    it = DrillSite(shop(DB))

    def refusal(**arguments: Any) -> ErrorCode:
        with pytest.raises(CommandError) as caught:
            it.drill(**arguments)
        return caught.value.code

    assert refusal() is ErrorCode.CONFLICT
    assert refusal(backup="00000000") is ErrorCode.NOT_FOUND
    assert refusal(backup="newest", checks=[{"service": "typo", "command": ["count"]}]) is ErrorCode.BAD_REQUEST
    assert refusal(backup="newest", checks=["count"]) is ErrorCode.BAD_REQUEST
    it.cluster.deploy(it.home, app(1, name="shop-drill"))
    assert refusal(backup="newest") is ErrorCode.NAME_TAKEN
    assert ("web/1" in it.cluster.running(), "drills" in it.status()) == (True, False)


def test_a_check_runs_in_each_replica_that_has_its_own_data() -> None:
    it = DrillSite(shop(replace(DUMPING, replicas=2)), hosts=2)
    it.store.check_output = lambda container: "500" if container.labels.slot == "db/2" else "0"
    report = it.drill(backup="newest", checks=COUNT)
    assert report["failures"] == ["the check in db/2 failed: it printed 0 where the original has 500"]


def test_a_drill_runs_where_the_original_reads_a_path_of_its_host() -> None:
    site = Site(None, hosts=2, has_private_networks=True)
    home = site.cluster.hosts[0]
    home.files.own["/srv/config"] = UNKNOWN
    config = Mount(MountType.BIND, "/srv/config", "/config", read_only=True)
    settled(site.cluster, shop(on(replace(DUMPING, mounts=(*DUMPING.mounts, config)), home.name)))
    site.backup()
    *_, report = site.cluster.operator(home, wait_s=300.0).command(ops.DRILL, {"app": "shop", "backup": "newest"})
    assert (report["failures"], report["node_name"]) == ([], home.name)
