"""An application's replicated services form one group, which only ``x-gary.group`` changes afterwards."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from gary.runtime.base import StartRequest
from gary.runtime.memory import Behaviour
from gary.spec import (
    Condition,
    Constraint,
    Dependency,
    FailureAction,
    Mount,
    MountType,
    Partition,
    Port,
    Resources,
    Service,
    Spec,
    Update,
    to_json,
)
from gary.spec.host_data import TREE
from simulations.content.host_data import written_keys
from simulations.faults.replication import OFTEN
from simulations.host import Host
from tests.simulations.replicated import Replicated
from tests.simulations.replication.test_job_results import MIGRATION
from tests.simulations.support import is_whole

pytestmark = pytest.mark.long

ANONYMOUS = (Mount(MountType.VOLUME, "", "/data"),)


def writer(name: str, **changes: Any) -> Service:
    mounts = (Mount(MountType.VOLUME, name, "/data"),)
    return replace(Service(name, name, mounts=mounts, partition=Partition.FAILOVER, replicate=OFTEN), **changes)


DB, WEB = writer("db"), writer("web", depends_on=(Dependency("db"),))


class Shop(Replicated):
    """``found``: for each start of a service, the number of earlier starts whose writes it found."""

    def __init__(self, count: int = 3, **options: Any) -> None:
        super().__init__(count, **options)
        self.found: dict[str, list[int]] = {}
        self.cluster.driver.watch_starts(self._started)
        for host in self.cluster.hosts:
            host.engine.behave("job", Behaviour(ends_after_s=1.0, exit_code=0))
            host.engine.behave("crashing", Behaviour(ends_after_s=0.3))

    def _started(self, host: Host, request: StartRequest) -> None:
        for key in written_keys(request)[:1]:
            self.found.setdefault(request.service.name, []).append(len(host.data.contents_for(request, key)[key]) - 1)

    @property
    def member(self) -> Host:
        return max(self.cluster.live(), key=lambda host: bool(host.agent.deployments))

    def ask(self, operation: str, **arguments: Any) -> Any:
        return self.cluster.answer(self.member, operation, {"app": "shop", **arguments})

    def plan(self, *services: Service) -> str:
        arguments = {"spec": to_json(Spec("shop", services)), "dry_run": True}
        return "\n".join(self.cluster.answer(self.member, "deploy", arguments)["notes"])

    def refusal(self, *services: Service) -> str:
        return str(self.cluster.deploy(self.member, Spec("shop", services)).error)

    def run(self, *services: Service) -> None:
        assert self.refusal(*services) == "None"
        self.settle()

    def settle(self) -> None:
        self.cluster.run(10.0)
        assert self.cluster.run_until(lambda: is_whole(self.cluster, self.member), 60.0, 1.0)
        self.cluster.run(10.0)

    def host(self, service: str) -> Host:
        return next(host for host in self.cluster.hosts if [host.name] == self.cluster.running()[f"{service}/1"])

    def move_away(self, service: str, other: str) -> None:
        self.move(service, next(host for host in self.cluster.hosts if host is not self.host(other)))

    def move(self, service: str, target: Host) -> None:
        self.ask("move", slot=service, to=target.name)
        self.settle()

    def groups(self) -> list[str]:
        rows = (row for row in self.ask("status")["replication"] if row["is_replicated"])
        return sorted(" ".join(row["slots"]).replace("/1", "") for row in rows)

    def lose_home(self) -> None:
        self.cluster.kill(home := self.host("db"))
        self.until_served(but=home)
        self.cluster.start(home)
        self.settle()

    def check(self, **starts: int) -> None:
        """Assert how often the services have started, and that each start found the writes of all earlier ones."""
        assert self.found == {name: list(range(count)) for name, count in starts.items()}
        assert self.safely.violations == []


def test_a_database_and_its_uploads_fail_over_reboot_and_move_together() -> None:
    it = Shop(4)
    job = replace(MIGRATION, depends_on=(Dependency("db"),))
    web = replace(WEB, depends_on=(Dependency("migrate", Condition.COMPLETED),))
    assert "db, web are one group" in it.cluster.deploy(it.member, Spec("shop", (DB, job, web))).item["notes"][0]
    it.settle()
    assert (it.groups(), it.plan(DB, job, web)) == (["db web"], "")
    it.lose_home()
    assert it.host("db") is it.host("web")

    for host in it.cluster.hosts:
        it.cluster.kill(host)
    for host in it.cluster.hosts:
        it.cluster.start(host)
    it.settle()
    it.move_away("web", "db")
    assert (it.groups(), it.host("db")) == (["db web"], it.host("web"))
    it.check(db=4, web=4)


def test_a_promotion_and_a_restore_cover_the_whole_group() -> None:
    it = Shop()
    it.run(*(replace(service, partition=Partition.HOLD) for service in (DB, WEB)))
    snapshot = it.ask("snapshots", slot="web")["snapshots"][0]["id"]
    it.cluster.kill(it.host("db"))
    it.cluster.run(20.0)
    it.ask("promote", slot="web", force=True)
    it.settle()
    it.check(db=2, web=2)
    assert it.ask("restore_snapshot", slot="web", id=snapshot)["slots"] == ["db/1", "web/1"]
    it.settle()
    assert it.found == {"db": [0, 1, 1], "web": [0, 1, 1]}


def test_replicas_that_share_their_data_need_no_index_for_its_snapshots() -> None:
    it = Shop()
    it.run(writer("web", replicas=2, share_data=True))
    snapshot = it.ask("snapshots", slot="web")["snapshots"][0]["id"]
    assert it.ask("restore_snapshot", slot="web", id=snapshot, dry_run=True)["slots"] == ["web/1", "web/2"]
    it.run(writer("web", replicas=2, share_data=True), writer("db", replicas=2, share_data=False))
    refusal = it.cluster.command(it.member, "snapshots", {"app": "shop", "slot": "db"}).error
    assert "db has 2 replicas with their own data" in str(refusal)


def test_services_that_one_group_would_not_suit_stay_apart() -> None:
    it = Shop()
    cluster = it.member.agent.here.cluster
    large = Resources(reserve_memory_bytes=cluster.profile(it.member.node).memory_bytes * 2 // 3)
    hold = {"partition": Partition.HOLD}
    differences: list[tuple[dict[str, Any], dict[str, Any], str]] = [
        ({}, {"replicate": replace(OFTEN, copies=1)}, "replicate or partition differ"),
        ({}, {"partition": Partition.HEAL}, "replicate or partition differ"),
        ({}, {"replicas": 2}, "several replicas"),
        ({}, {"image": "db"}, "servers of the same kind"),
        ({}, {"constraints": (Constraint("node.hostname", False, "n9"),)}, "constraints"),
        ({}, {"mounts": (Mount(MountType.VOLUME, "", "/data", external_name="web"),)}, "keep both waiting"),
        (hold, {**hold, "network_mode": "host"}, "keep both waiting"),
        (hold, {**hold, "mounts": (Mount(MountType.VOLUME, "web", "/data", driver="ceph"),)}, "keep both waiting"),
        *((same, same, "too few hosts") for same in ({"resources": large}, {"ports": (Port(80, host=80),)})),
    ]
    for of_db, of_web, cause in differences:
        notes = it.plan(replace(DB, **of_db), replace(WEB, **of_web))
        assert "are one group" not in notes, of_web
        assert cause in notes.partition("the data of web can fail over separately from that of db")[2], of_web
    assert "are one group" in it.plan(replace(DB, resources=large), WEB)
    for named in ((replace(DB, group="db"), WEB), (DB, replace(WEB, group="own"))):
        assert "group" not in it.plan(*named)


def test_paths_with_data_on_different_hosts_stay_apart() -> None:
    it = Shop()
    services = [writer(name, mounts=(Mount(MountType.BIND, f"/srv/shop/{name}", "/data"),)) for name in ("db", "web")]
    first, second, _ = it.cluster.hosts
    first.files.own["/srv/shop/db"] = second.files.own["/srv/shop/web"] = f"{TREE}1"
    assert "to join them" in it.plan(*services)
    first.files.own["/srv/shop/web"] = second.files.own.pop("/srv/shop/web")
    assert "are one group" in it.plan(*services)


@pytest.mark.parametrize("is_apart", [True, False])
def test_turning_replication_on_joins_the_data_that_is_on_one_host(is_apart: bool) -> None:
    it = Shop()
    it.run(*(replace(service, replicate=None, partition=Partition.HOLD) for service in (DB, WEB)))
    if is_apart:
        it.move_away("web", "db")
    it.run(DB, WEB)
    assert it.groups() == (["db", "web"] if is_apart else ["db web"])
    it.check(db=2, web=2 + is_apart)


@pytest.mark.parametrize("mounts", [WEB.mounts, ANONYMOUS], ids=["named", "anonymous"])
def test_a_new_service_joins_without_a_restart_and_leaves_with_its_data(mounts: tuple[Mount, ...]) -> None:
    it, app = Shop(), writer("app", mounts=mounts)
    it.run(DB)
    assert "restart" not in it.plan(app, DB)
    it.run(app, DB)
    assert it.groups() == ["db app"]
    it.check(db=1, app=1)
    it.lose_home()

    assert "one restart" in it.plan(replace(app, group="app"), DB)
    it.run(replace(app, group="app"), DB)
    assert it.groups() == ["app", "db"]
    it.check(db=3, app=3)


def test_a_new_writer_of_the_same_data_joins_without_a_restart_and_the_data_outlasts_a_removal() -> None:
    it, job = Shop(), replace(MIGRATION, mounts=DB.mounts, partition=DB.partition, replicate=OFTEN)
    it.run(DB)
    assert "restart" not in it.plan(DB, job)
    it.run(DB, job)
    assert it.found == {"db": [0], job.name: [1]}
    it.lose_home()
    it.ask("remove")
    it.cluster.run(20.0)
    it.run(DB, job)
    assert sorted(it.found["db"] + it.found[job.name]) == list(range(len(it.found["db"] + it.found[job.name])))
    assert it.safely.violations == []


def test_a_new_writer_of_the_same_data_gets_the_group_that_the_file_names() -> None:
    it, db = Shop(), replace(DB, group="main")
    job = replace(MIGRATION, mounts=DB.mounts, partition=DB.partition, replicate=OFTEN)
    it.run(db)
    assert "restart" not in it.plan(db, job)
    it.run(db, job)
    assert "restart" not in it.plan(db, job)
    assert it.found == {"db": [0], job.name: [1]}


def test_a_service_that_would_restart_the_database_stays_apart() -> None:
    it = Shop()
    it.run(DB, replace(WEB, replicate=None, partition=Partition.HOLD))
    it.run(DB, WEB)
    assert it.groups() == ["db", "web"]
    it.check(db=1, web=2)


@pytest.mark.parametrize("mounts", [DB.mounts, ANONYMOUS], ids=["named", "anonymous"])
def test_the_others_stay_one_group_when_the_first_service_leaves(mounts: tuple[Mount, ...]) -> None:
    it, db, media = Shop(), replace(DB, mounts=mounts), writer("media")
    it.run(db, media, WEB)
    it.run(replace(db, replicate=None, partition=Partition.HOLD), media, WEB)
    assert it.groups() == ["media web"]
    it.check(db=2, media=2, web=2)


def test_an_edit_that_suits_the_group_does_not_regroup_it() -> None:
    it = Shop()
    it.run(DB, WEB)
    slower = replace(OFTEN, copies=1)
    assert "but the two are one group" in it.refusal(DB, replace(WEB, replicate=slower, group="db"))
    assert "must be 1 while" in it.refusal(DB, replace(WEB, replicas=2, group="db"))
    db, web = (replace(service, replicate=slower, partition=Partition.HOLD) for service in (DB, WEB))
    it.run(db, replace(web, constraints=(Constraint("node.hostname", False, "n9"),)))
    it.run(db, replace(web, image="web:2"))
    it.ask("stop", services=["web"])
    it.cluster.run(10.0)
    it.ask("start")
    it.settle()
    assert it.groups() == ["db web"]
    it.check(db=1, web=3)


@pytest.mark.parametrize(
    ("edited", "edit"),
    [("web", {"replicate": replace(OFTEN, copies=1)}), ("db", {"partition": Partition.HOLD}), ("web", {"replicas": 2})],
)
def test_a_member_that_no_longer_fits_leaves_the_group_with_its_data(edited: str, edit: dict) -> None:
    it = Shop()
    it.run(DB, WEB)
    services = [replace(service, **edit) if service.name == edited else service for service in (DB, WEB)]
    assert "one restart" in (plan := it.plan(*services))
    assert "can fail over separately" in plan
    it.run(*services)
    assert it.groups()[:2] == ["db", "web"]
    assert (it.found["db"], it.found["web"].count(1), it.safely.violations) == ([0, 1], 1, [])


@pytest.mark.parametrize(("scaled", "others"), [("db", "media web"), ("web", "db media")])
def test_a_member_that_is_scaled_up_leaves_and_the_others_stay_one_group(scaled: str, others: str) -> None:
    it = Shop()
    it.run(replace(DB, replicas_per_node_max=1), writer("media"), replace(WEB, replicas_per_node_max=1))
    assert "one restart" in " ".join(it.ask("scale", services={scaled: 2})["notes"])
    it.settle()
    assert it.groups() == sorted([scaled, f"{scaled}/2", others])
    assert (it.found["media"], it.found[scaled].count(1), it.safely.violations) == ([0, 1], 1, [])


def test_scaling_another_service_leaves_the_groups_alone() -> None:
    it = Shop()
    it.run(DB, WEB, writer("cache", group="cache"), Service("proxy", "proxy"))
    assert it.ask("scale", services={"proxy": 2})["notes"] == []
    it.settle()
    assert it.groups() == ["cache", "db web"]
    it.check(db=1, web=1, cache=1)


def test_a_group_takes_the_name_of_another_slot_when_the_first_one_leaves() -> None:
    it, db = Shop(), replace(DB, group="data")
    it.run(db, replace(WEB, group="data"))
    it.run(replace(WEB, group="data", depends_on=()))
    groups = [group.local for host in it.cluster.hosts for group in host.agent.here.replicator.all_groups()]
    assert [group.saved.store.name for group in groups] == ["web/1"] * 3
    it.check(db=1, web=2)


def test_an_automatic_rollback_keeps_the_settings_of_the_group() -> None:
    it, web = Shop(), replace(WEB, update=Update(failure_action=FailureAction.ROLLBACK))
    it.run(DB, web)
    fewer = replace(OFTEN, copies=1)
    it.run(replace(DB, replicate=fewer), replace(web, replicate=fewer, image="crashing"))
    (deployment,) = it.host("db").agent.deployments.values()
    assert [(each.image, each.replicate) for each in deployment.state.spec.services] == [("db", fewer), ("web", fewer)]


@pytest.mark.parametrize("group", ["", "web"], ids=["joined", "separate"])
def test_a_removed_application_continues_with_its_groups(group: str) -> None:
    it = Shop()
    it.run(DB, replace(WEB, group=group))
    groups = it.groups()
    it.ask("remove")
    it.cluster.run(20.0)
    it.run(DB, WEB)
    assert it.groups() == groups
    assert not any(host.data.set_aside for host in it.cluster.hosts)
    it.check(db=2, web=2)


@pytest.mark.parametrize(("is_moved", "groups"), [(False, ["db web"]), (True, ["db", "web"])])
def test_a_removed_application_finds_its_data_through_a_node_without_any(is_moved: bool, groups: list[str]) -> None:
    it = Shop(7)
    it.run(DB, replace(WEB, group="web"))
    if is_moved:
        it.move_away("web", "db")
    stranger = next(host for host in it.cluster.hosts if not host.agent.deployments)
    it.ask("remove")
    it.cluster.run(20.0)
    assert it.cluster.deploy(stranger, Spec("shop", (DB, WEB))).error is None
    it.settle()
    assert it.groups() == groups
    it.check(db=2, web=2 + is_moved)
