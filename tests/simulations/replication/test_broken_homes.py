"""A replicated service leaves a home that is up and cannot serve it, and stays where a move would not help."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

import pytest

from gary.core.io.snapshot_requests import ReserveSpace, StartFromSnapshot, TakeSnapshot
from gary.core.replication.group import Group
from gary.model.host_faults import HostFault
from gary.runtime.base import ContainerState
from gary.spec import Partition, Port, Spec
from gary.spec.changes import scaled
from gary.spec.replication import Replicate
from gary.volumes.replication.snapshots import WriteCheck
from simulations.checkers.replicated_writes import ReplicatedWrites
from simulations.content import snapshot_stores
from simulations.host import Host
from tests.simulations.replicated import OFTEN, Replicated, database, live_data, snapshots
from tests.simulations.status.test_what_if import facts_of
from tests.simulations.support import app, soak

pytestmark = pytest.mark.long
in_both_modes = pytest.mark.parametrize("mode", [Partition.FAILOVER, soak(Partition.HEAL)])


class World(Replicated):
    """A group that has its copies."""

    def __init__(self, mode: Partition = Partition.FAILOVER, replicate: Replicate = OFTEN, count: int = 3) -> None:
        super().__init__(count)
        self.writes = ReplicatedWrites(self.cluster)
        self.stores = self.cluster.transfer_service.stores
        self.home = self.deploy(database(mode, replicate))
        self.others = [host for host in self.cluster.hosts if host is not self.home]
        self.cluster.run(24.0)

    def lost_s(self) -> float:
        first, *_, last = self.writes.writers.values()
        return self.writes.lost_s(first.had, last.had)

    def stays(self, host: Host, for_s: float) -> bool:
        return not self.cluster.run_until(lambda: self.serving() != [host], for_s)

    def homes(self) -> list[Host]:
        """Return the hosts that have run the service, in order, with an entry for each move."""
        hosts = [writer.host for writer in self.writes.writers.values()]
        return [host for host, before in zip(hosts, [None, *hosts], strict=False) if host is not before]

    def crash(self, hosts: Callable[[], list[Host]], for_s: int) -> None:
        for _ in range(2 * for_s):
            self.cluster.run(0.5)
            for host in hosts():
                for container in host.engine.present(self.cluster.clock.now):
                    if container.state is ContainerState.RUNNING:
                        host.engine.crash(container.id, self.cluster.clock.now)


def group(host: Host) -> Group:
    assert host.agent is not None
    (found,) = host.agent.here.replicator.all_groups()
    return found


def break_network(world: World, host: Host) -> None:
    group(host).local.here.conditions.report(HostFault.TUNNEL_BLOCKED, "it is blocked", "test")


def stop_engine(world: World, host: Host) -> None:
    host.engine.lose_power(world.cluster.clock.now)
    host.engine.go_down()


def lose_engine(world: World, host: Host) -> None:
    host.engine.go_down()


def hang_engine(world: World, host: Host) -> None:
    world.cluster.driver.set_engine_hanging(host, hangs=True)


@pytest.mark.parametrize(
    ("mode", "fault"),
    [
        (Partition.FAILOVER, break_network),
        (Partition.HEAL, hang_engine),
        (Partition.HEAL, stop_engine),
        *(soak(Partition.FAILOVER, each) for each in (stop_engine, lose_engine, hang_engine)),
        *(soak(Partition.HEAL, each) for each in (break_network, lose_engine)),
    ],
)
def test_a_broken_home_passes_the_service_on_without_loss(mode: Partition, fault: Callable[..., None]) -> None:
    world = World(mode)
    fault(world, world.home)
    world.until_served(70.0, but=world.home)
    assert world.lost_s() == 0


@in_both_modes
def test_a_home_that_cannot_store_its_state_still_sends_a_final_snapshot(
    mode: Partition, monkeypatch: pytest.MonkeyPatch
) -> None:
    world = World(mode)
    monkeypatch.setattr(snapshot_stores, "_is_full", lambda host: False)  # The image is preallocated.
    world.home.storage.failing = "no space left on the disk"
    group(world.home).local.here.conditions.report(HostFault.DATA_UNWRITABLE, "it is full", "test")
    world.until_served(50.0, but=world.home)
    assert world.lost_s() == 0


@in_both_modes
@pytest.mark.parametrize("kind", ["failing", "hanging"])
def test_a_home_whose_disk_fails_is_replaced_and_later_keeps_a_copy(mode: Partition, kind: str) -> None:
    world = World(mode, Replicate(every_s=5.0, max_data_loss_s=15.0))
    getattr(world.stores, kind).add(world.home)
    new = world.until_served(55.0, but=world.home)
    getattr(world.stores, kind).clear()

    term = group(new).local.record.term
    assert world.cluster.run_until(
        lambda: any(s.position.term == term for s in group(world.home).local.store.snapshots), 40.0
    )
    assert world.serving() == [new]


@pytest.mark.parametrize(
    ("fault", "within_s"),
    [(break_network, 25.0), (stop_engine, 45.0), (lambda world, host: world.stores.failing.add(host), 110.0)],
)
def test_a_broken_home_also_passes_on_a_service_that_writes_nothing(fault, within_s: float) -> None:
    world = World(replicate=Replicate())
    world.stores.is_quiet = True
    world.cluster.run(20.0)
    fault(world, world.home)
    assert world.until_served(within_s, but=world.home) in world.others


def test_a_home_with_a_slow_disk_keeps_its_lease(monkeypatch: pytest.MonkeyPatch) -> None:
    world = World()
    monkeypatch.setattr(snapshot_stores, "CHANGE_S", 6.0)
    assert world.stays(world.home, 100.0)


def test_a_held_service_stays_on_a_failed_disk_and_restarts_when_that_works_again() -> None:
    world = World(Partition.HOLD)
    world.stores.failing.add(world.home)
    assert world.stays(world.home, 40.0)
    before = set(snapshots(world.others[0]))
    world.stores.failing.clear()
    assert world.cluster.run_until(lambda: not set(snapshots(world.others[0])) <= before, 30.0)
    assert world.until_served(10.0) is world.home


@in_both_modes
@pytest.mark.parametrize("restarts", [False, True], ids=["same agent", "new agent"])
def test_a_service_stays_on_an_image_that_a_full_host_has_made_unreadable(mode, restarts, monkeypatch) -> None:
    def check_of_a_full_host(error: str = "", needs_remount: bool = False) -> WriteCheck:
        return WriteCheck(needs_remount=needs_remount, space_error=error and "the disk is full")

    def list_unless_aborted(stores, host: Host, store):
        if (host, host.boots, store.deployment) in stores._aborted:
            raise snapshot_stores.ContentFailed(snapshot_stores.IO_ERROR)
        return listing(stores, host, store)

    world = World(mode)
    listing = type(world.stores)._listing
    monkeypatch.setattr(type(world.stores), "_listing", list_unless_aborted)
    monkeypatch.setattr(snapshot_stores, "WriteCheck", check_of_a_full_host)
    term = group(world.home).local.record.term
    world.stores.failing.add(world.home)
    world.cluster.run(10.0)
    if restarts:
        world.cluster.restart(world.home)
    world.cluster.run(120.0)
    problems = world.cluster.answer(world.others[0], "status", {"app": "shop"})["problems"]
    assert "data_disk_full" in [problem["code"] for problem in problems], problems
    before = set(snapshots(world.others[0]))
    world.stores.failing.clear()
    assert world.cluster.run_until(lambda: not set(snapshots(world.others[0])) <= before, 60.0)
    assert world.until_served(10.0) is world.home
    assert group(world.home).local.record.term == term


def test_a_holder_that_could_not_unmount_its_store_recovers_when_another_group_has_remounted_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def is_busy(stores: object, host: Host, store: object) -> None:
        world.stores._aborted.clear()
        raise snapshot_stores.ContentFailed("target is busy")

    world = World()
    holder = world.others[0]
    world.stores.failing.add(holder)
    world.cluster.run(15.0)
    monkeypatch.setattr(type(world.stores), "_check_unused", is_busy)
    world.stores.failing.clear()
    assert world.cluster.run_until(lambda: "target is busy" in group(holder).local.store.errors.values(), 30.0)
    assert world.cluster.run_until(lambda: not group(holder).local.store.errors, 90.0)


def status_at(world: World, host: Host):
    return world.cluster.answer(host, "status", {"app": "shop"})


@pytest.mark.parametrize("kind", [TakeSnapshot, StartFromSnapshot, ReserveSpace])
def test_a_failure_that_nothing_retries_is_not_reported_for_ever(kind: type) -> None:
    world = World()
    group(world.others[0]).local.store.record_failure(kind, "the disk is full")
    for wait_s, expected in ((5.0, {"", "the disk is full"}), (45.0, {""})):
        world.cluster.run(wait_s)
        assert {copy["problem"] for copy in status_at(world, world.home)["replication"][0]["copies"]} == expected


def test_status_does_not_list_a_replica_that_a_full_home_has_handed_over(monkeypatch: pytest.MonkeyPatch) -> None:
    world = World()
    monkeypatch.setattr(snapshot_stores, "_is_full", lambda host: False)  # The image is preallocated.
    world.home.storage.failing = "no space left on the disk"
    group(world.home).local.here.conditions.report(HostFault.DATA_UNWRITABLE, "it is full", "test")
    new = world.until_served(50.0, but=world.home)
    world.cluster.run(10.0)
    assert [slot["node_name"] for slot in status_at(world, new)["slots"]] == [new.name]


def test_a_home_that_has_restarted_on_a_full_disk_does_not_advise_a_promotion() -> None:
    world = World()
    world.home.storage.failing = "no space left on the disk"
    world.cluster.restart(world.home)
    world.until_served(60.0, but=world.home)
    status = status_at(world, world.home)
    waiting = status["replication"][0]["waiting"]
    assert (waiting["needs_operator"], waiting["needs_force"], waiting["is_in_doubt"]) == (False, False, True)
    assert "promote" not in str(status)
    assert status["slots"][0]["reason"].count("cannot write to disk") == 1


def test_an_operator_can_promote_a_copy_while_the_disk_of_the_home_fails() -> None:
    world = World(Partition.HOLD)
    world.stores.failing.add(world.home)
    world.cluster.run(12.0)
    assert (
        world.cluster.command(world.others[0], "promote", {"app": "shop", "slot": "web", "force": True}).error is None
    )
    world.until_served(20.0, but=world.home)


@pytest.mark.parametrize("fault", [soak(break_network), lose_engine])
def test_a_fault_on_all_hosts_stops_nothing(fault: Callable[..., None]) -> None:
    world = World()
    for host in (world.home, *world.others):
        fault(world, host)
        assert world.stays(world.home, 3.0)
    assert world.stays(world.home, 60.0)


def test_a_running_service_stays_if_its_last_writes_cannot_be_sent() -> None:
    world = World(replicate=Replicate())
    world.home.fails_transfers = True
    lose_engine(world, world.home)
    assert world.stays(world.home, 100.0)


def test_a_running_service_is_not_fenced_if_the_others_could_not_elect_a_home() -> None:
    world = World()
    world.cluster.kill(world.others[0])
    lose_engine(world, world.home)
    assert world.stays(world.home, 60.0)


@in_both_modes
@pytest.mark.parametrize("broken", [0, soak(1)])
def test_a_broken_holder_does_not_win_while_there_is_a_better_one(mode: Partition, broken: int) -> None:
    world = World(mode)
    break_network(world, world.others[broken])
    world.cluster.run(5.0)
    (predicted,) = facts_of(world.cluster).loss({world.home.node})["replicas"]
    assert predicted["to"] == world.others[1 - broken].name
    world.cluster.kill(world.home)
    assert world.until_served(30.0) is world.others[1 - broken]


def test_what_if_says_when_no_holder_could_run_the_service() -> None:
    world = World()
    for host in world.others:
        lose_engine(world, host)
    world.cluster.run(20.0)
    (predicted,) = facts_of(world.cluster).loss({world.home.node})["replicas"]
    assert predicted["outcome"] == "stays_down"
    assert "engine is down" in predicted["reason"]


def test_a_held_service_stays_on_a_broken_host_and_the_status_says_how_to_move_it() -> None:
    world = World(Partition.HOLD)
    break_network(world, world.home)
    assert world.stays(world.home, 25.0)
    (row,) = world.cluster.answer(world.others[0], "status", {"app": "shop"})["replication"]
    assert row["problems"][0].endswith("run: gary move shop/web/1")


@pytest.mark.soak
def test_a_fault_that_follows_the_service_moves_it_less_and_less_often() -> None:
    world = World(Partition.HEAL, Replicate(), count=2)
    moves = []
    for _ in range(600):
        for host in world.cluster.hosts:
            local = group(host).local
            local.here.conditions.report(HostFault.DATA_UNWRITABLE, "it is full" * local.voter.is_home, "test")
        world.cluster.run(1.0)
        moves.append(len(world.homes()) - 1)
    assert moves[-1] - moves[300] <= 2 < moves[300]

    # The pause that has built up does not keep the service on a host with another fault.
    for host in world.cluster.hosts:
        group(host).local.here.conditions.report(HostFault.DATA_UNWRITABLE, "", "test")
    (home,) = world.serving()
    stop_engine(world, home)
    world.until_served(50.0, but=home)


@pytest.mark.parametrize("spec", [app(1), soak(database(Partition.HEAL))], ids=["stateless", "heal"])
@pytest.mark.parametrize("is_back", [False, soak(True)])
def test_a_power_loss_ends_the_wait_for_a_restarting_agent(spec: Spec, is_back: bool) -> None:
    world = Replicated()
    host = world.deploy(spec)
    world.cluster.run(20.0)
    world.cluster.stop(host)
    world.cluster.run(2.0)
    if is_back:
        world.cluster.start(host)
    world.cluster.run(0.3)
    world.cluster.kill(host)
    world.until_served(30.0, but=host)


def test_a_broken_holder_is_replaced_if_there_is_a_spare_host() -> None:
    world = World(replicate=replace(OFTEN, copies=1))
    holder, spare = sorted(world.others, key=lambda host: host not in world.holders())
    break_network(world, holder)
    assert world.cluster.run_until(lambda: group(world.home).local.record.holders == {spare.node}, 90.0)


def test_a_new_home_on_which_the_service_does_not_start_passes_it_on() -> None:
    world = World()
    world.cluster.kill(world.home)
    second = world.until_served(30.0)
    world.crash(lambda: [second], 35)
    world.until_served(1.0, but=second)


def test_a_home_whose_agent_has_never_seen_the_service_healthy_passes_it_on_too() -> None:
    world = World()
    world.home.engine.lose_image("img")
    world.home.engine.lose_power(world.cluster.clock.now)
    world.home.engine.vanish(world.home.engine.present(world.cluster.clock.now)[0].id)
    world.cluster.run(2.0)
    world.cluster.kill(world.home, with_host=False)
    world.cluster.start(world.home)
    world.until_served(90.0, but=world.home)


@in_both_modes
def test_a_holder_does_not_take_over_a_replica_whose_host_port_another_replica_has_there(mode):
    world = Replicated()
    cluster = world.cluster
    world.deploy(spec := database(mode, ports=(Port(80, host=80),)))
    cluster.deploy(cluster.hosts[0], scaled(spec, {"web": 3}))
    cluster.run(15.0)
    before = cluster.running()
    assert len(before) == 3
    cluster.kill(cluster.hosts[2])
    cluster.run(30.0)
    assert "publishes the same host port there" in str(cluster.answer(cluster.hosts[0], "status", {"app": "shop"}))
    cluster.start(cluster.hosts[2])
    assert cluster.run_until(lambda: cluster.running() == before, 15.0)


@in_both_modes
def test_a_replica_that_is_scaled_up_again_leaves_a_home_where_another_replica_now_has_its_host_port(mode):
    world = Replicated()
    cluster = world.cluster
    first = world.deploy(spec := database(mode, ports=(Port(80, host=80),)))
    cluster.deploy(first, scaled(spec, {"web": 2}))
    cluster.run(15.0)
    (second,) = set(world.serving()) - {first}
    cluster.answer(first, "scale", {"app": "shop", "services": {"web": 1}})
    cluster.run(15.0)
    (spare,) = set(cluster.hosts) - {first, second}
    spare.engine.go_down()
    cluster.kill(first)
    assert world.until_served(but=first) is second
    spare.engine.come_up()
    cluster.start(first)
    cluster.run(30.0)

    cluster.deploy(first, scaled(spec, {"web": 2}))
    assert cluster.run_until(lambda: len(world.serving()) == 2, 30.0)
    (third,) = set(world.serving()) - {second}
    assert live_data(third)[0].host == second.name
    assert list(cluster.running()["web/1"]) == [second.name]


def test_a_broken_application_does_not_travel() -> None:
    world = World()
    world.crash(world.cluster.live, 60)
    assert world.homes() == [world.home]
    world.cluster.kill(world.home)
    world.crash(world.cluster.live, 90)
    assert len(world.homes()) == 2


def test_an_application_that_breaks_in_a_failover_tries_only_one_more_host() -> None:
    world = World(Partition.HEAL, replace(OFTEN, copies=3), count=4)
    world.cluster.kill(world.home)
    world.crash(world.cluster.live, 150)
    assert len(world.homes()) == 3


@in_both_modes
@pytest.mark.parametrize("restarted", [slice(1), soak(slice(1, 2)), slice(1, 3), soak(slice(3))], ids=str)
def test_a_power_loss_just_after_agents_have_restarted_fails_over(mode: Partition, restarted: slice) -> None:
    world = World(mode)
    hosts = [world.home, *world.others][restarted]
    for host in hosts:
        world.cluster.act(host, lambda agent, now: agent.prepare_exit(now))
    assert world.cluster.run_until(lambda: all(host.agent is None for host in hosts), 12.0)
    for host in hosts:
        world.cluster.start(host)
    world.home.fails_transfers = True  # The next snapshot is large.
    world.cluster.run(4.0 if world.home in hosts else 0.0)
    world.cluster.kill(world.home)
    world.until_served(45.0)


@pytest.mark.parametrize("mode", [Partition.HEAL, soak(Partition.FAILOVER)])
def test_a_holder_that_does_not_reach_the_home_copies_from_the_other_holder(mode: Partition) -> None:
    world = World(mode)
    far = world.others[0]
    world.cluster.network.block_one_way(far.address, world.home.address)
    world.cluster.network.block_one_way(world.home.address, far.address)
    assert world.stays(world.home, 90.0)
    own, copied = group(world.home).local.store.newest, group(far).local.store.newest
    assert own is not None
    assert copied is not None
    assert copied.sequence >= own.sequence - 1
