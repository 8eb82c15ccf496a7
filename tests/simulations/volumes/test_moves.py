"""``gary move`` brings a service's data to another host, whatever fails on the way."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from gary.core.deployments.volumes.data_moves import PEER_DOWN_S_MAX, digest_of
from gary.core.deployments.volumes.move_records import DataMove
from gary.model.errors import CommandError, ErrorCode
from gary.protocol import operations as ops
from gary.protocol.operations import OPERATIONS
from gary.runtime.memory import Behaviour
from gary.spec import Constraint, Mount, MountType, Partition, RestartCondition, RestartPolicy, Service, Spec, to_json
from gary.volumes.base import DataKind, DataMount, FoundData
from simulations.checkers.data_loss import DataLoss
from simulations.checkers.moved_data import MovedData
from simulations.content.host_data import TORN, Run
from simulations.host import Host
from simulations.operator_commands import CommandLog, IssuedCommand
from tests.simulations.simulated_cli import run_gary
from tests.simulations.support import Safely, app, cluster_of, is_whole, long, settled

VOLUME = Mount(MountType.VOLUME, "data", "/data")
ANONYMOUS = Mount(MountType.VOLUME, "", "/var/lib/database")
DATABASE = app(1, mounts=(VOLUME,), partition=Partition.HOLD)
BARE = app(1, mounts=(ANONYMOUS,))
READER = Service("reader", image="img", mounts=(replace(VOLUME, read_only=True),))
WITH_READER = replace(DATABASE, services=(READER, replace(DATABASE.services[0], mounts=(VOLUME, ANONYMOUS))))


class Moving:
    """A watched cluster with one application. ``target`` is not a member of it, and ``other`` is a third member."""

    def __init__(self, spec: Spec = DATABASE, seed: int = 1) -> None:
        self.cluster = cluster = cluster_of(5, seed)
        self.orders = CommandLog(cluster)
        self.safely = Safely(b"shop")
        self.checkers = DataLoss(cluster, self.orders), MovedData(cluster, self.orders)
        cluster.watch(self.safely, *self.checkers)
        settled(cluster, spec)
        self.source = self.host(cluster.running()["web/1"][0])
        self.target = next(host for host in cluster.hosts if not host.agent.deployments)
        self.other = next(host for host in cluster.hosts if host.agent.deployments and host is not self.source)

    def host(self, name: str) -> Host:
        return next(host for host in self.cluster.hosts if host.name == name)

    def ask(self, operation: str, **arguments: Any) -> Any:
        (answer,) = self.cluster.operator(self.other).command(OPERATIONS[operation], {"app": "shop", **arguments})
        return answer

    def begin(self, target: Host | None = None, **arguments: Any) -> Any:
        return self.ask("move", **{"slot": "web", "to": (target or self.target).name, **arguments})

    def last(self) -> Any:
        return self.ask("moves")["moves"][-1]

    def until(self, *steps: str, within_s: float = 60.0) -> Any:
        assert self.cluster.run_until(lambda: self.last()["step"] in steps, within_s, 0.05), self.last()
        return self.last()

    def runs_only_on(self, host: Host) -> bool:
        running = self.cluster.running()
        return bool(running) and all(where == [host.name] for where in running.values())

    def ends_on(self, *hosts: Host) -> Host:
        """Wait until the application is healthy on one of ``hosts``, and check that nothing went wrong."""
        cluster = self.cluster
        assert cluster.run_until(
            lambda: any(map(self.runs_only_on, hosts)) and is_whole(cluster, self.other), 90.0, 0.5
        )
        cluster.run(5.0)
        assert self.findings() == []
        assert list(self.checkers[1].judge(cluster)) == []
        (home,) = filter(self.runs_only_on, hosts)
        for key, contents in self.source.data.contents.items():
            assert home.data.contents[key][: len(contents)] == contents or home is self.source
        return home

    def findings(self) -> list[str]:
        return [*self.safely.violations, *(finding.said for checker in self.checkers for finding in checker.findings)]


@pytest.mark.parametrize("spec", [DATABASE, long(BARE), long(WITH_READER)], ids=["named", "anonymous", "group"])
def test_a_service_moves_with_its_data_and_back(spec: Spec) -> None:
    it = Moving(spec)
    before = dict(it.source.data.contents)
    assert it.begin()["slots"] == sorted(f"{service.name}/1" for service in spec.services)
    it.cluster.run(2.0)
    assert it.runs_only_on(it.source), "it keeps running during the first copy"
    assert it.until("done")["set_aside"] == []
    it.ends_on(it.target)
    assert it.source.data.contents == before, "the source keeps its data"

    it.source, it.target = it.target, it.source
    it.begin()
    assert len(it.until("done")["set_aside"]) == len(before)
    it.ends_on(it.target)
    assert it.target.data.set_aside == list(before.values())


@pytest.mark.parametrize("spec", [DATABASE, long(BARE)], ids=["named", "anonymous"])
def test_a_release_that_is_meant_to_start_empty_is_refused_beside_the_copy_that_a_move_has_left(spec: Spec) -> None:
    it = Moving(spec)
    it.begin()
    it.ends_on(it.target)
    it.cluster.kill(it.target)
    it.cluster.run(30.0)
    asked = {"app": "shop", "slot": "web/1", "empty": True}
    assert f"it could start on {it.source.name}" in str(it.cluster.command(it.other, "release", asked).error)
    assert it.cluster.answer(it.other, "release", {**asked, "to": it.source.name})["to"] == it.source.name


@pytest.mark.long
@pytest.mark.parametrize("step", ["starting", "done"])
def test_the_status_names_the_old_copy_as_the_way_back_if_the_target_is_lost(step: str) -> None:
    it = Moving()
    before = dict(it.source.data.contents)
    it.begin()
    it.until(step)
    it.cluster.kill(it.target)
    it.cluster.run(30.0)
    status, source = " ".join(run_gary(it.cluster, it.other, "status", "shop")[1].split()), it.source.name
    command = f"release shop/web/1 --to {source}"
    assert f"to start on the old copy on {source}, WITHOUT the writes since web/1 left that host" in status
    assert f"'gary {command}'" in status
    assert "starts web/1 EMPTY" not in status, "a release without --to is refused"

    assert run_gary(it.cluster, it.other, *command.split(), "--yes")[0] == 0
    assert it.cluster.run_until(lambda: it.runs_only_on(it.source) and is_whole(it.cluster, it.other), 60.0, 0.5)
    assert all(it.source.data.contents[key][: len(old)] == old for key, old in before.items())
    it.cluster.start(it.target)
    it.cluster.run(30.0)
    assert it.runs_only_on(it.source)


@pytest.mark.long
@pytest.mark.parametrize("is_cancelled", [False, True])
def test_volumes_are_protected_from_a_prune_until_they_have_a_container_again(is_cancelled: bool) -> None:
    it, were_held = Moving(), []
    it.cluster.driver.watch_starts(lambda host, request: were_held.append(bool(host.data.held)))
    it.begin()
    assert it.cluster.run_until(lambda: not it.cluster.running(), 60.0, 0.01)
    if is_cancelled:
        it.ask("cancel_move", slot="web")
    it.ends_on(it.source if is_cancelled else it.target)
    assert were_held == [True]
    assert not any(host.data.held for host in it.cluster.hosts)


@pytest.mark.long
def test_a_moved_service_waits_for_its_new_host() -> None:
    it = Moving()
    it.begin()
    it.until("done")
    it.cluster.kill(it.target)
    it.cluster.run(60.0)
    assert not it.cluster.running()


def has_switched(it: Moving) -> bool:
    return bool(it.target.data.received)


MOMENTS = {
    "copying": lambda it: bool(it.source.data.offers),
    "stopping": lambda it: (
        it.source.agent.deployments[next(iter(it.source.agent.deployments))].state.data_moves.bound_to
    ),
    "final copy": lambda it: any(offer.is_final for offer, _ in it.source.data.offers.values()),
    "switching": has_switched,
    "starting": lambda it: bool(it.target.engine.present(it.cluster.clock.now)),
}


@pytest.mark.long
@pytest.mark.parametrize("moment", MOMENTS)
@pytest.mark.parametrize("victim", ["source", "target"])
@pytest.mark.parametrize(
    ("spec", "with_host"),
    [
        (WITH_READER, True),
        (BARE, False),
        *(pytest.param(*case, marks=pytest.mark.soak) for case in [(DATABASE, False), (BARE, True)]),
    ],
    ids=["power loss", "anonymous, agent crash", "agent crash", "anonymous, power loss"],
)
def test_a_move_survives_a_crash_at_any_step(spec: Spec, with_host: bool, victim: str, moment: str) -> None:
    it = Moving(spec)
    it.begin()
    assert it.cluster.run_until(lambda: MOMENTS[moment](it), 30.0, 0.002)
    it.cluster.kill(getattr(it, victim), with_host=with_host)
    # Until the stop is recorded, a slot with only anonymous volumes fails over if its host stays down.
    may_fail_over = (spec, with_host, victim) == (BARE, True, "source") and moment in ("copying", "stopping")
    it.cluster.run(1.0 if may_fail_over else 15.0)
    it.cluster.start(getattr(it, victim))
    it.until("done")
    it.ends_on(it.target)


@pytest.mark.long
@pytest.mark.parametrize("moment", ["copying", "final copy"])
def test_the_service_stays_on_its_host_if_the_disk_of_the_target_fills(moment: str) -> None:
    it = Moving()
    it.begin()
    assert it.cluster.run_until(lambda: MOMENTS[moment](it), 30.0, 0.01)
    it.target.storage.failing = "no space left on device"
    assert it.cluster.run_until(lambda: not it.target.data.staged, 60.0), "the staging area is freed"
    it.target.storage.failing = None
    assert "no space left" in it.until("failed")["reason"]
    it.ends_on(it.source)


def stopped_with_target_cut_off(spec: Spec = DATABASE, moment: str = "switching") -> Moving:
    it = Moving(spec)
    it.begin()
    assert it.cluster.run_until(lambda: MOMENTS[moment](it), 30.0, 0.01)
    it.cluster.cut(it.target)
    it.cluster.run(20.0)
    return it


@pytest.mark.long
def test_the_source_stays_stopped_through_a_reboot_and_a_cancellation_until_the_target_replies() -> None:
    it = stopped_with_target_cut_off()
    assert it.last()["down"] == [it.target.name]
    assert it.ask("cancel_move", slot="web")["step"] == "cancelling"
    it.cluster.kill(it.source)
    it.cluster.start(it.source)
    it.cluster.run(60.0)
    assert it.runs_only_on(it.target)
    it.cluster.heal()
    it.until("done")
    it.ends_on(it.target)


@pytest.mark.long
def test_a_cancellation_that_the_target_confirms_starts_the_service_again() -> None:
    it = stopped_with_target_cut_off(moment="final copy")
    it.ask("cancel_move", slot="web")
    it.cluster.run(10.0)
    assert not it.cluster.running()
    it.cluster.heal()
    assert it.until("failed")["reason"] == "an operator cancelled the move"
    it.ends_on(it.source)


@pytest.mark.long
def test_after_a_forced_cancellation_the_source_wins_and_the_target_keeps_its_copy() -> None:
    it = stopped_with_target_cut_off()
    it.orders.give(it.other, "cancel_move", "shop", {"app": "shop", "slot": "web", "force": True})
    it.cluster.run(10.0)
    assert len(it.cluster.running()["web/1"]) == 2
    it.cluster.heal()
    assert it.cluster.run_until(lambda: it.runs_only_on(it.source), 60.0)
    assert it.target.data.contents["shop_data"][-1].host == it.target.name
    assert not it.checkers[1].findings


@pytest.mark.long
def test_a_move_whose_source_is_cut_off_before_it_responds_is_not_reported_as_refused() -> None:
    it = Moving(BARE)  # For a named volume, the move first asks who else uses it.
    it.cluster.cut(it.source)
    it.cluster.run(2.0)
    with pytest.raises(CommandError, match="became unreachable before it responded") as raised:
        it.begin()
    assert raised.value.code is ErrorCode.TIMEOUT
    assert "may still take effect" in raised.value.hint


@pytest.mark.long
def test_anonymous_volumes_do_not_fail_over_while_the_target_may_take_them() -> None:
    it = Moving(BARE)
    it.begin()
    assert it.cluster.run_until(lambda: MOMENTS["final copy"](it), 30.0, 0.01)
    it.cluster.kill(it.source)
    it.cluster.run(60.0)
    assert not it.cluster.running()


@pytest.mark.long
def test_a_move_is_given_up_when_its_target_stays_down() -> None:
    it = Moving()
    it.begin()
    it.cluster.run(1.0)
    it.cluster.kill(it.target)
    it.cluster.run(PEER_DOWN_S_MAX + 90.0)
    assert "has been down" in it.last()["reason"]
    it.cluster.start(it.target)
    it.ends_on(it.source)


@pytest.mark.long
@pytest.mark.parametrize("moment", ["copying", "final copy"])
def test_a_deploy_that_changes_the_service_cancels_its_move(moment: str) -> None:
    it = Moving()
    it.begin()
    assert it.cluster.run_until(lambda: MOMENTS[moment](it), 30.0, 0.01)
    more = Mount(MountType.VOLUME, "more", "/more")
    it.cluster.deploy(it.other, app(1, mounts=(VOLUME, more), partition=Partition.HOLD))
    assert "the application was changed" in it.until("failed")["reason"]
    it.ends_on(it.source)


@pytest.mark.long
def test_the_command_resumes_a_move_and_does_nothing_after_it() -> None:
    it = Moving()
    first = it.begin()
    it.cluster.run(1.0)
    assert it.ask("move", slot="web/1")["id"] == first["id"]
    assert [move["id"] for move in it.ask("status")["moves"]] == [first["id"]]
    with pytest.raises(CommandError, match="already being moved"):
        it.begin(it.other)
    it.until("done")
    assert it.begin()["step"] == "unchanged"
    assert it.ask("status")["moves"] == []


@pytest.mark.long
def test_a_dry_run_lists_the_data_and_the_mounts_left_out_and_changes_nothing() -> None:
    logs, memory = Mount(MountType.BIND, "/var/log/shop", "/log"), Mount(MountType.TMPFS, "", "/cache")
    it = Moving(app(1, mounts=(VOLUME, ANONYMOUS, logs, memory), partition=Partition.HOLD))
    plan = it.begin(dry_run=True)
    assert (plan["step"], plan["to"]) == ("planned", it.target.name)
    assert [row["name"] for row in plan["data"]] == ["/var/lib/database", "shop_data"]
    assert [row["name"] for row in plan["left_out"]] == ["/var/log/shop", "/cache"]
    it.cluster.run(10.0)
    assert (it.ask("moves")["moves"], dict(it.target.agent.deployments)) == ([], {})


@pytest.mark.long
def test_a_slow_measurement_continues_between_requests() -> None:
    it = Moving()
    it.source.timing.engine_late_s = 7.0
    assert it.begin()["step"] == "planning"
    assert it.begin()["step"] == "copying"


@pytest.mark.long
def test_a_finished_job_is_not_run_again_after_its_data_has_moved() -> None:
    job = Service("job", image="job", mounts=(VOLUME,), partition=Partition.HOLD)
    job = replace(job, restart=RestartPolicy(RestartCondition.NONE))
    it = Moving()
    for host in it.cluster.hosts:
        host.engine.behave("job", Behaviour(ends_after_s=1.0, exit_code=0))
    it.cluster.deploy(it.other, replace(DATABASE, services=(job, *DATABASE.services)))
    it.cluster.run(10.0)
    assert it.begin()["slots"] == ["job/1", "web/1"]
    it.until("done")
    it.ends_on(it.target)
    assert [run.host for run in it.target.data.contents["shop_data"] if run.slot == "job/1"] == [it.source.name]


@pytest.mark.long
def test_other_data_on_the_target_is_not_replaced() -> None:
    it = Moving()
    theirs = it.target.data.contents["shop_data"] = (Run(it.target.name, "by hand", 0.0),)
    it.begin()
    assert "already has other data" in it.until("failed")["reason"]
    it.ends_on(it.source)
    assert it.target.data.contents["shop_data"] == theirs


@pytest.mark.long
def test_a_replica_does_not_move_onto_the_volume_of_another_replica() -> None:
    it = Moving(app(2, mounts=(VOLUME,), partition=Partition.HOLD))
    with pytest.raises(CommandError, match="web has 2 replicas"):
        it.begin()
    with pytest.raises(CommandError, match="web/2 uses the same volumes or paths there"):
        it.begin(it.host(it.cluster.running()["web/2"][0]), slot="web/1")
    assert it.ask("move", slot="web/1")["to"] != it.cluster.running()["web/2"][0]


@pytest.mark.long
def test_two_replicas_that_move_to_one_host_at_once_do_not_replace_each_other() -> None:
    it = Moving(app(2, mounts=(VOLUME,), partition=Partition.HOLD))
    it.begin(slot="web/1")
    it.begin(slot="web/2")
    it.cluster.run(30.0)
    assert sorted(move["step"] for move in it.ask("moves")["moves"]) == ["done", "failed"]
    assert (it.findings(), it.target.data.set_aside) == ([], [])


@pytest.mark.long
def test_the_chosen_target_is_the_host_with_the_other_data_of_the_application() -> None:
    cache = Service(
        "cache", image="cache", mounts=(Mount(MountType.VOLUME, "keys", "/keys"),), partition=Partition.HOLD
    )
    it = Moving(replace(DATABASE, services=(cache, *DATABASE.services)))
    it.begin(slot="cache")
    it.until("done")
    assert it.ask("move", slot="web", dry_run=True)["to"] == it.target.name


@pytest.mark.long
@pytest.mark.parametrize(
    ("service", "slot", "code", "message"),
    [
        ({}, "web", ErrorCode.REFUSED, "it has no data"),
        ({"mounts": (VOLUME,)}, "db", ErrorCode.NOT_FOUND, "no such service 'db'"),
        ({"mounts": (VOLUME,)}, "web/2", ErrorCode.NOT_FOUND, "no such replica"),
        ({"mounts": (replace(VOLUME, driver="cloud"),)}, "web", ErrorCode.REFUSED, "it has a volume driver"),
    ],
)
def test_a_move_that_cannot_work_is_refused(service: dict, slot: str, code: ErrorCode, message: str) -> None:
    it = Moving(app(1, partition=Partition.HOLD, **service))
    with pytest.raises(CommandError, match=message) as raised:
        it.begin(slot=slot)
    assert raised.value.code is code


@pytest.mark.long
def test_a_target_that_violates_a_constraint_is_refused() -> None:
    it = Moving()
    pinned = replace(DATABASE.services[0], constraints=(Constraint("node.hostname", True, it.source.name),))
    it.cluster.answer(it.other, "deploy", {"spec": to_json(replace(DATABASE, services=(pinned,)))})
    it.cluster.run(10.0)
    with pytest.raises(CommandError, match=f"{it.target.name}: constraint node.hostname"):
        it.begin()


@pytest.mark.long
def test_the_checker_detects_a_start_on_an_inconsistent_copy() -> None:
    it = Moving()
    it.begin()
    assert it.cluster.run_until(lambda: has_switched(it), 30.0, 0.01)
    it.target.data.contents["shop_data"] += (TORN,)
    it.until("done")
    assert any("inconsistent copy" in finding for finding in it.findings())
    assert any("without the data" in finding for finding in it.findings())


@pytest.mark.long
def test_the_checker_detects_a_service_that_runs_on_both_hosts() -> None:
    it = stopped_with_target_cut_off()
    now = it.cluster.clock.now
    it.orders.given += [  # None of these concerns this move.
        IssuedCommand("promote", "shop", {"slot": "web", "force": True}, "n0", now),
        IssuedCommand("cancel_move", "shop", {"slot": "db", "force": True}, "n0", now),
        IssuedCommand("remove", "shop", {}, "n0", now - 600.0),
    ]
    it.ask("cancel_move", slot="web", force=True)  # The checker does not see this command, so nothing excuses it.
    it.cluster.run(10.0)
    assert [finding.said for finding in it.checkers[1].findings] == [
        f"web/1 ran on both hosts after its final copy from {it.source.name} began"
    ]


@pytest.mark.long
def test_a_drained_node_moves_its_data_and_that_of_a_service_without_replicas() -> None:
    it = Moving(WITH_READER)
    list(it.cluster.operator(it.source).command(ops.DRAIN, {}))
    it.ask("scale", services={"web": 0, "reader": 0})
    it.cluster.run(3.0)
    it.begin()
    it.until("done")
    it.ask("scale", services={"web": 1, "reader": 1})
    it.ends_on(it.target)
    assert list(it.cluster.operator(it.source).command(ops.DRAIN, {}))[-1]["staying"] == []


@pytest.mark.long
def test_an_expelled_target_loses_its_ticket() -> None:
    it = stopped_with_target_cut_off(moment="final copy")
    assert it.source.data.offers
    it.cluster.answer(it.other, "expel", {"node": it.target.name})
    it.cluster.run(5.0)
    assert not it.source.data.offers


@pytest.mark.long
@pytest.mark.parametrize(("slot", "reason"), [("web/1", "lists other data"), ("idle/1", "only on the source")])
def test_a_source_serves_only_the_mounts_of_its_own_slots_whatever_the_record_names(slot: str, reason: str) -> None:
    idle = Service("idle", image="img", replicas=0, mounts=(Mount(MountType.BIND, "/srv/other", "/data"),))
    it = Moving(replace(DATABASE, services=(idle, *DATABASE.services)))
    here, answers = it.source.agent.here, []
    (deployment,) = here.deployments.values()
    state, data = deployment.state, (FoundData(DataMount(DataKind.PATH, "/srv/other", slot)),)
    nodes, instance = (here.node, it.other.agent.here.node), state.effective.instance
    forged = DataMove(*nodes, "0" * 16, 1, instance, digest_of(state, (slot,)), (slot,), data)
    here.moves.sender.offer(deployment, forged, "owner", answers.append, answers.append, is_final=False)
    assert [reason in answer for answer in answers] == [True]
