"""An operator's command excuses only the start that it has asked for."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from gary.spec import Partition, to_json
from gary.spec.changes import scaled
from simulations.checkers.data_loss import DataLoss
from simulations.checkers.failover import CurrentData, SingleWriter, Successions
from simulations.checkers.replicated_writes import ReplicatedWrites
from simulations.host import Host
from simulations.operator_commands import CommandLog, IssuedCommand
from tests.simulations.replicated import Replicated, database

pytestmark = pytest.mark.long
WEB = {"app": "shop", "slot": "web/1"}


class World(Replicated):
    """A database with ``hold``. A command that bypasses ``orders`` stands for a bug that does the same."""

    def __init__(self, partition: Partition = Partition.HOLD) -> None:
        super().__init__()
        self.orders = CommandLog(self.cluster)
        successions = Successions(self.cluster, ReplicatedWrites(self.cluster), self.orders)
        self._checkers = CurrentData(self.cluster, successions), SingleWriter(self.cluster, successions)
        self.first = self.deploy(database(partition))
        self.second, self.third = (host for host in self.cluster.hosts if host is not self.first)
        self.cluster.run(15.0)

    def order(self, operation: str, recorded_as: str = "", **arguments: Any) -> None:
        order = self.orders.give(self.second, operation, "shop", {**WEB, **arguments})
        order.operation = recorded_as or operation  # Gary refuses a release while there is a copy.
        self.cluster.run(25.0)
        assert (order.error, self.failed_checks()) == (None, set())

    def bypass(self, operation: str, **arguments: Any) -> None:
        self.cluster.answer(self.third, operation, {**WEB, **arguments})
        self.cluster.run(10.0)

    def lose(self, host: Host) -> None:
        self.cluster.kill(host)
        self.cluster.run(15.0)

    def snapshot(self) -> str:
        return self.cluster.answer(self.second, "snapshots", WEB)["snapshots"][0]["id"]

    def failed_checks(self) -> set[str]:
        return {checker.name for checker in self._checkers if checker.findings}


@pytest.mark.parametrize("operation", ["promote", "release"])
def test_a_command_that_replaces_a_home_excuses_no_later_loss(operation: str) -> None:
    world = World()
    world.lose(world.first)
    world.order("promote", to=world.second.name, force=True, recorded_as=operation)
    assert world.serving() == [world.second]
    world.bypass("restore_snapshot", id=world.snapshot())
    assert world.failed_checks() == {"current data"}


@pytest.mark.parametrize("is_ordered", [True, False])
def test_the_voters_may_replace_a_cut_off_home_that_an_operator_forces_to_continue(is_ordered):
    world = World(Partition.FAILOVER)
    cluster, forced = world.cluster, {**WEB, "force": True}
    cluster.partition(*([host] for host in cluster.hosts))
    cluster.run(50.0)
    if is_ordered:
        world.orders.give(world.first, "promote", "shop", forced)
    else:
        cluster.post(world.first, "promote", forced)
    assert world.until_served() is world.first
    cluster.heal()
    cluster.cut(world.first)
    assert cluster.run_until(lambda: len(world.serving()) == 2, 60.0)
    cluster.run(2.0)
    assert ("fence" in world.failed_checks()) != is_ordered


def test_a_restore_excuses_going_back_only_once() -> None:
    world = World()
    world.order("restore_snapshot", id=(id := world.snapshot()))
    world.bypass("restore_snapshot", id=id)
    assert world.failed_checks() == {"current data"}


def test_a_move_excuses_no_later_change_of_the_host() -> None:
    world = World()
    world.order("move", to=world.second.name)
    world.bypass("move", to=world.third.name)
    assert world.failed_checks() == {"current data"}


def test_a_forced_promotion_excuses_the_old_home_but_no_third_one() -> None:
    world = World()
    world.cluster.cut(world.first)
    world.cluster.run(15.0)
    world.order("promote", to=world.second.name, force=True)
    assert len(world.serving()) == 2
    world.cluster.cut(world.second)
    world.cluster.run(15.0)
    world.bypass("promote", force=True)
    assert world.failed_checks() == {"current data", "fence"}


@pytest.mark.parametrize("is_ordered", [True, False])
def test_only_a_forced_promotion_excuses_an_old_home_that_had_stopped_and_starts_again(is_ordered: bool) -> None:
    world = World()
    world.first.engine.lose_power(world.cluster.clock.now)
    world.first.engine.go_down()
    world.cluster.run(25.0)
    world.cluster.cut(world.second if is_ordered else world.third)
    world.cluster.run(15.0)
    (world.order if is_ordered else world.bypass)("promote", force=True)
    world.first.engine.come_up()
    assert world.cluster.run_until(lambda: len(world.serving()) == 2, 60.0)
    assert world.failed_checks() == (set() if is_ordered else {"current data", "fence"})


@pytest.mark.parametrize("is_ordered", [True, False])
def test_only_a_forced_promotion_outranks_an_old_home_that_has_ended_replication(is_ordered: bool) -> None:
    world = World()
    world.cluster.watch(checker := DataLoss(world.cluster, world.orders))
    world.cluster.cut(world.first)
    world.cluster.run(15.0)
    (world.order if is_ordered else world.bypass)("promote", force=True)
    world.cluster.deploy(world.first, database(Partition.HOLD, None))
    world.cluster.run(10.0)
    world.cluster.heal()
    world.cluster.run(20.0)
    assert bool(checker.findings) != is_ordered


@pytest.mark.parametrize("has_copy", [False, True])
def test_both_sides_of_a_partition_may_begin_a_new_replica_unless_one_has_a_copy_of_the_others(has_copy):
    world = World()
    world.cluster.cut(world.first)
    world.cluster.run(15.0)
    two = {"spec": to_json(scaled(database(Partition.HOLD), {"web": 2})), "new_data": True}
    world.cluster.post(world.first, "deploy", two)
    world.cluster.run(15.0)
    (store,) = world.first.data.stores.keys() - world.third.data.stores.keys()
    written = world.first.data.stores[store]
    bystander = world.cluster.add()
    world.cluster.start(bystander)
    bystander.data.stores[store] = replace(written, live=None, snapshots=written.snapshots if has_copy else {})
    world.cluster.post(world.second, "deploy", two)
    assert world.cluster.run_until(lambda: len(world.serving()) == 2, 30.0)
    world.cluster.run(2.0)
    assert ("fence" in world.failed_checks()) == has_copy


@pytest.mark.parametrize("wrong", ["", "group", "host", "time", "operation"])
def test_an_unanswered_command_excuses_only_a_start_that_fits_it(wrong: str) -> None:
    world = World()
    world.lose(world.first)
    arguments = {**WEB, "to": world.third.name, "force": True}
    order = IssuedCommand("promote", "shop", arguments, world.third.name, world.cluster.clock.now)
    changes: dict[str, Any] = {
        "group": {"arguments": {**arguments, "slot": "web/2"}},
        "host": {"arguments": {**arguments, "to": world.second.name}},
        "time": {"at_s": order.at_s - 200.0},
        "operation": {"operation": "restore_snapshot", "arguments": {**WEB, "id": "00000000"}},
    }
    world.orders.given.append(replace(order, **changes.get(wrong, {})))
    world.bypass("promote", **arguments)
    assert world.failed_checks() == ({"current data"} if wrong else set())
