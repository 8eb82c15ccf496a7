"""No write is lost while the home's disk can still be reached."""

from __future__ import annotations

import pytest

from gary.core.io.effects import StopContainer
from gary.core.io.io_requests import RequestIo
from gary.core.io.snapshot_requests import TakeSnapshot
from gary.spec import Partition
from gary.spec.replication import Replicate
from simulations.checkers.replicated_writes import writes_in
from tests.simulations.replicated import live_data, snapshots
from tests.simulations.replication.test_replication import group_on, with_copies, writers
from tests.simulations.support import soak

pytestmark = pytest.mark.long

RARELY = Replicate(every_s=600.0, max_data_loss_s=1800.0)


def settled(count=3, partition=Partition.FAILOVER):
    """Return a cluster in which no regular snapshot is due, the home, and the other hosts."""
    world, home = with_copies(count, partition, RARELY)
    group_on(home).home.operations.hold_snapshot()  # The first snapshot is from before the service started.
    world.cluster.run(3.0)
    return world, home, [host for host in world.cluster.hosts if host is not home]


def written_until_s(home, *contents):
    return max(until_s for run, until_s in writes_in(contents).items() if run.host == home.name)


def assert_takeover_without_loss(world, home, within_s):
    served_s = world.cluster.clock.now
    for _ in range(int(within_s * 10)):
        if home in world.serving():
            served_s = world.cluster.clock.now
            world.cluster.run(0.1)
    assert written_until_s(home, live_data(world.until_served(within_s, but=home))) >= served_s
    assert world.safely.violations == []


def stop_agent(world, host, within_s=12.0, **how):
    world.cluster.act(host, lambda agent, now: agent.prepare_exit(now, **how))
    assert world.cluster.run_until(lambda: host.agent is None, within_s)


def shut_down(world, *hosts):
    for host in hosts:
        world.cluster.shut_down(host)
        assert world.cluster.run_until(lambda host=host: host.agent is None, 65.0)
        world.cluster.run(6.0)


def status_of(world, host):
    (group,) = world.cluster.answer(host, "status", {"app": "shop"})["replication"]
    return group


def hand_over(world, home, how):
    """Return how many snapshots the home has taken while its service ran, while that stopped, and afterwards."""
    taken, stops = [0, 0, 0], []

    def note(host, effect):
        if isinstance(effect, StopContainer):
            stops.append(effect)
        elif host is home and isinstance(effect.question, TakeSnapshot):
            taken[bool(stops) + (home not in world.serving())] += 1

    for kind in (StopContainer, RequestIo):
        world.cluster.driver.watch(kind, note)
    if how == "move":
        world.cluster.answer(home, "move", {"app": "shop", "slot": "web"})
    else:
        world.cluster.shut_down(home)
    assert_takeover_without_loss(world, home, 15.0)
    return taken


@pytest.mark.parametrize("how", ["move", "shutdown"])
@pytest.mark.parametrize(("stop_s", "rounds"), [(0.9, range(1)), (5.0, range(4, 9))])
def test_a_handover_copies_while_a_slow_program_stops(how, stop_s, rounds):
    world, home, _ = settled()
    home.timing.stop_s = stop_s, stop_s
    _, while_stopping, afterwards = hand_over(world, home, how)
    assert (while_stopping in rounds, afterwards) == (True, 1)


def test_small_rounds_become_rare_while_a_program_stops():
    world, home, _ = settled()
    world.cluster.transfer_service.stores.incremental_pull_s = 0.25
    home.timing.stop_s = 9.0, 9.0
    assert hand_over(world, home, "move") == [1, 3, 1]


@pytest.mark.parametrize(("pulls_s", "rounds"), [((2.5, 1.25, 0.25), 3), ((2.0, 2.0), 2)])
def test_a_move_copies_until_a_round_is_small_or_no_longer_shrinks(pulls_s, rounds):
    world, home, _ = settled()
    durations = iter(pulls_s)

    def set_duration(host, effect):
        if isinstance(effect.question, TakeSnapshot):
            world.cluster.transfer_service.stores.incremental_pull_s = next(durations, 0.25)

    world.cluster.driver.watch(RequestIo, set_duration)
    assert hand_over(world, home, "move") == [rounds, 0, 1]


@pytest.mark.parametrize("containers_stop", [True, False])
def test_a_home_whose_engine_stops_sends_its_last_writes(containers_stop):
    world, home, _ = settled()
    home.engine.go_down()
    if containers_stop:
        home.engine.lose_power(world.cluster.clock.now)
    assert_takeover_without_loss(world, home, 60.0)


def test_a_home_that_shuts_down_without_its_engine_sends_its_last_writes():
    world, home, _ = settled()
    home.engine.go_down()
    world.cluster.shut_down(home)
    assert_takeover_without_loss(world, home, 60.0)


def test_a_held_service_whose_engine_stops_has_its_last_writes_copied():
    world, home, (holder,) = settled(2, Partition.HOLD)
    stopped_s = world.cluster.clock.now
    home.engine.go_down()
    home.engine.lose_power(stopped_s)
    world.cluster.run(10.0)
    assert written_until_s(home, *snapshots(holder).values()) >= stopped_s


@pytest.mark.parametrize("partition", list(Partition))
def test_an_agent_that_restarts_sends_a_snapshot_and_keeps_the_service(partition):
    world, home, others = settled(partition=partition)
    started, stopped_s = world.cluster.started(), world.cluster.clock.now
    stop_agent(world, home, 3.0)
    assert written_until_s(home, *(each for host in others for each in snapshots(host).values())) >= stopped_s
    world.cluster.run(8.0)
    world.cluster.start(home)
    assert not world.cluster.run_until(lambda: world.serving() != [home], 40.0)
    assert world.cluster.started() == started


def test_an_agent_does_not_wait_for_holders_that_are_down():
    world, home, (holder,) = settled(2, Partition.HOLD)
    world.cluster.kill(holder)
    world.cluster.run(20.0)
    stop_agent(world, home, 2.0)


@pytest.mark.parametrize("partition", [Partition.FAILOVER, Partition.HEAL])
def test_an_agent_that_stays_down_hands_over(partition):
    world, home, _ = settled(partition=partition)
    world.cluster.act(home, lambda agent, now: agent.prepare_exit(now, handover_s=60.0))
    assert_takeover_without_loss(world, home, 10.0)
    assert world.cluster.run_until(lambda: home.agent is None, 2.0)


@pytest.mark.parametrize(("partition", "stopped"), [(Partition.HOLD, 1), (Partition.HEAL, 3)])
def test_an_agent_that_stays_down_leaves_a_service_running_that_no_node_would_take(partition, stopped):
    world, home, others = settled(partition=partition)
    for host in [home, *others][:stopped]:
        world.cluster.act(host, lambda agent, now: agent.prepare_exit(now, handover_s=60.0))
    assert not world.cluster.run_until(lambda: world.serving() != [home], 65.0)
    assert home.agent is None


def without_the_last_host():
    """The voters seem only to restart, so the home does not become the only one."""
    world, home, others = settled()
    for host in others:
        stop_agent(world, host)
        world.cluster.kill(host)
    shut_down(world, home)
    for host in others:
        world.cluster.start(host)
    return world, home, others


def test_voters_that_shut_down_before_the_home_wait_for_it():
    world, home, others = without_the_last_host()
    assert not world.cluster.run_until(world.serving, 200.0)
    waiting = status_of(world, others[0])["waiting"]
    assert (waiting["code"], waiting["needs_operator"]) == ("voters_were_down", True)
    world.cluster.start(home)
    assert world.until_served(30.0) is home
    world.cluster.run(10.0)
    world.cluster.kill(home)
    world.until_served(25.0)


@pytest.mark.parametrize("after_s", [15.0, 150.0])
def test_an_operator_ends_the_wait_for_the_home_without_force(after_s):
    world, _, others = without_the_last_host()
    world.cluster.run(after_s)
    assert world.cluster.answer(others[0], "promote", {"app": "shop", "slot": "web"})["is_elected"]
    world.until_served(20.0)


def test_one_voter_that_stayed_up_is_enough_for_a_failover():
    world, home, (rebooted, _) = settled()
    shut_down(world, rebooted)
    world.cluster.kill(home)
    world.cluster.start(rebooted)
    world.until_served(140.0)


def test_voters_that_restart_after_the_loss_of_the_home_take_over():
    world, home, others = settled()
    world.cluster.kill(home)
    world.cluster.run(12.0)
    for host in others:
        stop_agent(world, host)
        world.cluster.start(host)
    world.until_served(30.0)


@pytest.mark.parametrize("count", [2, 3, soak(4)])
def test_a_holder_that_healed_alone_does_not_depose_the_home(count):
    world, home, others = settled(count, Partition.HEAL)
    holder, started = next(host for host in others if host in world.holders()), world.cluster.started()
    world.cluster.cut(holder)
    world.cluster.run(80.0)
    assert holder in world.serving()
    world.cluster.heal()
    assert not world.cluster.run_until(lambda: home not in world.serving(), 90.0)
    assert (world.serving(), world.cluster.started()) == ([home], started)
    assert any(run.host == holder.name for runs in snapshots(holder).values() for run in runs)
    assert world.safely.violations == []


def test_a_home_that_was_cut_off_alone_loses_to_the_others():
    world, home, _ = settled(partition=Partition.HEAL)
    world.cluster.cut(home)
    world.cluster.run(80.0)
    world.cluster.heal()
    world.until_served(60.0, but=home)


@pytest.mark.parametrize("boots_cut_off", [False, True])
def test_a_home_that_was_down_loses_to_a_holder_that_healed_alone(boots_cut_off):
    world, home, (holder,) = settled(2, Partition.HEAL)
    world.cluster.kill(home)
    world.cluster.run(80.0)
    if boots_cut_off:
        world.cluster.cut(home)
    world.cluster.start(home)
    world.cluster.run(60.0)
    world.cluster.heal()
    world.cluster.run(60.0)
    assert (world.serving(), writers(holder)) == ([holder], [home.name, holder.name])


def test_a_holder_that_healed_alone_wins_once_it_has_been_with_the_others():
    world, home, (holder, other) = settled(partition=Partition.HEAL)
    world.cluster.kill(other)
    world.cluster.cut(home)
    world.cluster.run(80.0)
    world.cluster.start(other)
    world.cluster.run(80.0)
    world.cluster.heal()
    assert world.until_served(60.0) is holder
