"""Scenarios with replicated services, and the allowances that other checkers make for them."""

from __future__ import annotations

from dataclasses import replace

import pytest

from gary.core.io.effects import Notify
from gary.spec import Partition
from gary.storage.base import PutRecord, Table
from gossip.membership.config import SwimConfig
from simulations.run import Run
from simulations.scenarios.library import find
from simulations.scenarios.reader import ScenarioError
from tests.simulations.replicated import Replicated, database, live_data
from tests.simulations.support import first_of, growth

pytestmark = pytest.mark.long


def test_the_failover_scenario_survives_two_lost_hosts_without_a_command() -> None:
    run = Run(find("failover").read())
    result = run.run_to_completion()
    assert result.findings == []
    assert len(result.recoveries) == 2
    assert [order.operation for order in run.orders.given] == ["deploy"]


def test_an_unknown_mode_of_replication_is_rejected() -> None:
    with pytest.raises(ScenarioError, match="'yes' is not one of off, heal, hold, failover"):
        find("failover").read([("deployments.0.replicate", "yes")])


def test_a_new_voter_does_not_try_to_take_over_from_a_healthy_home() -> None:
    world, events = Replicated(), []
    world.cluster.driver.watch(Notify, lambda host, effect: events.append(effect.event.message))
    world.deploy(database())
    world.cluster.run(5.0)
    assert [event for event in events if "take over" in event] == []


def test_only_a_member_may_store_the_name_of_a_replicated_application() -> None:
    world = Replicated(6)
    home = world.deploy(database())
    stranger = next(host for host in world.cluster.hosts if not host.agent.deployments)
    for host in (home, stranger):
        world.safely.wrote(world.cluster, host, [PutRecord(Table.DEPLOYMENT, "group/a/b", b"shop")])
    assert world.safely.violations == [f"{stranger.name} stored b'shop' with the state of a replicated group"]


@pytest.mark.parametrize("partition", [Partition.HOLD, Partition.FAILOVER])
def test_a_home_whose_state_is_restored_from_before_its_term_keeps_its_live_data(partition: Partition) -> None:
    world = Replicated()
    home = world.deploy(database(Partition.HOLD, None))
    world.cluster.run(2.0)
    backup = home.storage.copy()
    world.deploy(database(partition))
    world.cluster.run(15.0)
    before = live_data(home)

    world.cluster.kill(home)
    home.storage.restore(backup)
    world.cluster.start(home)
    world.cluster.run(30.0)
    assert world.serving() == [home]
    assert live_data(home)[:-1] == before != ()


def test_a_replaced_home_does_not_adopt_its_container_while_the_new_home_seems_down() -> None:
    world = Replicated()
    old = world.deploy(database(Partition.HEAL))
    world.cluster.run(15.0)
    world.cluster.cut(old)
    assert world.cluster.run_until(lambda: len(world.serving()) == 2, 40.0)
    world.cluster.run(2.0)
    (new,) = (host for host in world.serving() if host is not old)
    (stale,), (current,) = (host.agent.deployments.values() for host in (old, new))
    local_slots = stale.local_slots
    assert local_slots.admission.adoptable(current.state, stale.view(), local_slots.containers()) == []


def test_a_copy_can_be_promoted_after_its_application_was_removed_and_its_home_was_lost() -> None:
    world = Replicated()
    cluster, home = world.cluster, world.deploy(database(Partition.HOLD))
    cluster.run(15.0)
    other = next(host for host in cluster.hosts if host is not home)
    cluster.answer(other, "remove", {"app": "shop"})
    cluster.run(10.0)
    cluster.kill(home)
    cluster.run(15.0)
    assert cluster.deploy(other, database(Partition.HOLD)).error is None
    cluster.run(10.0)
    assert world.serving() == []

    cluster.answer(other, "promote", {"app": "shop", "slot": "web", "force": True})
    new = world.until_served(20.0)
    assert [run.host for run in live_data(new)] == [home.name, new.name]


@pytest.mark.parametrize("is_forgotten", [False, True])
def test_the_hint_ends_the_wait_for_a_holder_that_was_lost_after_a_removal(is_forgotten) -> None:
    world = Replicated(swim=SwimConfig(forget_after_s=60.0))
    cluster, home = world.cluster, world.deploy(database(Partition.HOLD))
    cluster.run(15.0)
    cluster.kill(home)
    cluster.run(5.0)
    lost, other = (host for host in cluster.hosts if host is not home)
    cluster.answer(other, "remove", {"app": "shop"})
    cluster.run(10.0)
    lost_id = lost.node
    cluster.kill(lost)
    cluster.start(home)
    cluster.run(30.0)
    assert cluster.deploy(home, database(Partition.HOLD)).error is None
    cluster.run(10.0)
    assert world.serving() == []
    if is_forgotten:
        cluster.run(120.0)
        assert not other.agent.here.cluster.knows(lost_id)

    ((promise,),) = (deployment.state.promises for deployment in home.agent.deployments.values())
    assert promise.reason.text.endswith(f"run: gary expel {lost_id[:8]}")  # A reinstalled host has the same name.
    cluster.answer(other, "expel", {"node": lost_id[:8]})
    assert world.until_served(20.0) is home


@pytest.mark.parametrize("partition", first_of(Partition.HOLD, Partition.FAILOVER))
def test_holders_whose_first_copy_failed_are_soon_asked_again(partition: Partition) -> None:
    world = Replicated()
    for host in world.cluster.hosts:
        host.fails_transfers = True
    home = world.deploy(database(partition))
    world.cluster.run(15.0)
    home.fails_transfers = False
    assert world.cluster.run_until(lambda: len(world.holders()) == 3, 90.0, step_s=1.0)


def test_an_idle_group_may_not_write_to_disk_with_each_renewal() -> None:
    world = Replicated()
    home = world.deploy(database())
    world.cluster.run(40.0)
    assert growth(world.cluster, 20.0) == []
    for number in range(6):
        world.cluster.clock.after(3.0 * number, home.storage.write, [PutRecord(Table.DEPLOYMENT, "x", b"")])
    assert ["wrote to disk" in message for message in growth(world.cluster, 20.0)] == [True]


@pytest.mark.parametrize("seed", [1, 2, 3])
def test_after_a_removal_and_the_loss_of_the_home_any_holder_can_be_promoted_with_the_newest_copy(seed) -> None:
    world = Replicated(7, seed)
    cluster, first = world.cluster, world.deploy(database(Partition.HEAL))
    cluster.run(15.0)
    (group,) = cluster.answer(first, "status", {"app": "shop"})["replication"]
    first_holders = [cluster.host_of(copy["node"]) for copy in group["copies"]]
    cluster.kill(first)
    second = world.until_served(but=first)
    cluster.run(80.0)
    cluster.answer(second, "remove", {"app": "shop"})
    cluster.run(10.0)
    for host in first_holders:
        cluster.kill(host)
    cluster.start(first)
    cluster.run(30.0)
    assert cluster.deploy(first, replace(database(Partition.HEAL), resilience=1)).error is None
    cluster.run(120.0)
    assert world.serving() == []
    (member, *_) = (host for host in cluster.live() if host.agent.deployments)
    (group,) = cluster.answer(member, "status", {"app": "shop"})["replication"]
    assert group["waiting"]["needs_operator"], group["waiting"]

    cluster.answer(member, "promote", {"app": "shop", "slot": "web", "force": True, "to": first.name})
    assert world.until_served(20.0) is first
    assert [run.host for run in live_data(first)] == [first.name, second.name, first.name]
