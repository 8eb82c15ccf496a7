"""A home that may be fine is not replaced, and a group keeps serving while its hosts go down one after another."""

from __future__ import annotations

from dataclasses import replace

import pytest

from gary.core.replication.failover.protocol import LEASE_S, RENEW_S, WAIT_S
from gary.spec import Partition
from gary.spec.replication import Replicate
from tests.simulations.replicated import OFTEN, live_data
from tests.simulations.replication.test_last_writes import status_of, stop_agent, written_until_s
from tests.simulations.replication.test_replication import group_on, with_copies
from tests.simulations.support import first_of, soak

pytestmark = pytest.mark.long

DEFAULT = Replicate()


def settled(count, partition=Partition.FAILOVER, replicate=DEFAULT):
    """Return a cluster, its home, and the other hosts with the holders first."""
    world, home = with_copies(count, partition, replicate)
    others = [host for host in world.cluster.hosts if host is not home]
    return world, home, sorted(others, key=lambda host: host not in world.holders())


def voters_of(world, home):
    names = set(map(group_on(home).local.name, group_on(home).local.record.all_voters))
    return {host for host in world.cluster.hosts if host.name in names}


def keeps_serving(world, home, for_s):
    return not world.cluster.run_until(lambda: world.serving() != [home], for_s)


@pytest.mark.parametrize(
    ("count", "gap_s", "later_s"),
    [(3, 25, 5), (3, 6, 10), (5, 25, 10), *(soak(n, s, 10) for n in (3, 4, 5) for s in (2, 4, 9, 14, 17, 70, 300))],
)
def test_a_home_whose_port_returns_after_the_others_stays_the_home(count, gap_s, later_s):
    world, home, _ = settled(count)
    term = group_on(home).local.record.term
    world.cluster.partition(*([host] for host in world.cluster.hosts))
    world.cluster.run(gap_s)
    world.cluster.cut(home)
    world.cluster.run(later_s)
    world.cluster.heal()

    assert world.cluster.run_until(lambda: group_on(home).lease.is_held, 3.0)
    world.cluster.run(20.0)
    assert (world.serving(), group_on(home).local.record.term) == ([home], term)


@pytest.mark.parametrize(("count", "gap_s"), [(3, 25), *(soak(n, s) for n in (3, 5) for s in (4, 6, 9, 14, 45))])
def test_no_holder_heals_while_the_port_of_the_home_returns(count, gap_s):
    world, home, _ = settled(count, Partition.HEAL)
    world.cluster.partition(*([host] for host in world.cluster.hosts))
    assert keeps_serving(world, home, gap_s)
    world.cluster.cut(home)
    assert keeps_serving(world, home, 10.0)
    world.cluster.heal()
    assert keeps_serving(world, home, 20.0)


def test_voters_that_were_paused_listen_for_the_home():
    world, home, others = settled(3)
    for host in world.cluster.hosts:
        world.cluster.pause(host)
    world.cluster.run(30.0)
    for host in others:
        world.cluster.resume(host)
    world.cluster.run(10.0)
    world.cluster.resume(home)
    world.cluster.run(20.0)
    assert world.serving() == [home]


def test_a_home_whose_agent_takes_long_to_restart_stays_the_home():
    world, home, _ = settled(3)
    stop_agent(world, home)
    world.cluster.run(25.0)
    world.cluster.start(home)
    assert world.until_served(10.0) is home


@pytest.mark.parametrize(("loses_power", "within_s"), first_of((True, 20.0), (False, 40.0)))
def test_a_home_whose_agent_does_not_return_from_a_restart_is_replaced(loses_power, within_s):
    world, home, _ = settled(3)
    stop_agent(world, home)
    if loses_power:
        world.cluster.kill(home)
    world.until_served(within_s, but=home)


@pytest.mark.parametrize(("count", "down"), [(3, 0), (5, 1), soak(4, 0), soak(4, 1), soak(5, 0), soak(5, 2)])
def test_listening_does_not_delay_the_failover_after_a_power_loss(count, down):
    world, home, others = settled(count)
    for host in others[len(others) - down :]:
        world.cluster.kill(host)
    world.cluster.run(12.0)
    world.cluster.kill(home)
    due_s = max(group_on(host).local.wait.leases_end_at for host in others[:2])

    assert world.cluster.run_until(lambda: any(group_on(host).local.voter.is_home for host in others[:2]), WAIT_S + 1)
    assert world.cluster.clock.now < due_s + 0.3


@pytest.mark.parametrize(("count", "voters"), [(4, 4), (7, 5)])
def test_every_host_votes_up_to_five(count, voters):
    world, home, _ = settled(count)
    assert len(voters_of(world, home)) == voters


@pytest.mark.parametrize("count", [4, 5])
def test_a_home_keeps_serving_when_both_holders_die_at_once(count):
    world, home, others = settled(count)
    started = world.cluster.started()
    for host in others[:2]:
        world.cluster.kill(host)
    assert keeps_serving(world, home, 60.0)
    assert world.cluster.started() == started


def test_a_group_fails_over_when_its_home_and_another_of_five_hosts_die_at_once():
    world, home, (first, second, *_) = settled(5)
    world.cluster.kill(home)
    world.cluster.kill(first)
    assert world.until_served(20.0) is second


@pytest.mark.parametrize("pause_s", first_of(30.0, 75.0))
def test_a_group_fails_over_twice_in_a_row(pause_s):
    world, home, _ = settled(5)
    for _ in range(2):
        world.cluster.kill(home)
        world.cluster.run(pause_s)
        (home,) = world.serving()
    assert world.safely.violations == []


def test_a_dead_voter_is_replaced_within_seconds_and_stays_a_holder():
    world, home, (holder, *_) = settled(6)
    node = holder.node
    world.cluster.kill(holder)
    world.cluster.run(12.0)
    assert voters_of(world, home) == set(world.cluster.live())
    assert node in group_on(home).local.record.holders


def test_a_home_serves_down_to_the_last_host_and_can_fail_over_when_the_others_return():
    world, home, others = settled(5)
    for host, pause_s in zip(others, (10.0, 10.0, 40.0, 40.0), strict=True):
        world.cluster.kill(host)
        assert keeps_serving(world, home, pause_s)
    assert any("cannot fail over" in problem for problem in status_of(world, home)["problems"])

    for host in others:
        world.cluster.start(host)
    assert keeps_serving(world, home, 15.0)
    assert len(voters_of(world, home)) == 5
    world.cluster.kill(home)
    world.until_served(25.0)
    assert world.safely.violations == []


@pytest.mark.parametrize(("count", "pause_s"), [(3, 0.0), (5, 3.0), soak(3, 8.0), soak(4, 0.0), soak(5, 0.0)])
def test_a_home_keeps_serving_when_all_other_hosts_shut_down(count, pause_s):
    world, home, others = settled(count)
    for host in others:
        world.cluster.shut_down(host)
        assert keeps_serving(world, home, pause_s)
    assert keeps_serving(world, home, 40.0)
    assert world.cluster.live() == [home]


@pytest.mark.parametrize("pause_s", first_of(8.0, 45.0))
def test_the_last_host_serves_when_the_home_is_the_second_to_shut_down(pause_s):
    world, home, (first, last) = settled(3)
    world.cluster.shut_down(first)
    world.cluster.run(pause_s)
    world.cluster.shut_down(home)
    assert world.until_served(15.0, but=home) is last
    assert keeps_serving(world, last, 40.0)


def test_the_others_wait_for_the_home_of_the_last_two_hosts():
    world, home, (first, second) = settled(3)
    world.cluster.kill(first)
    world.cluster.run(40.0)
    world.cluster.kill(home)
    world.cluster.start(first)
    assert not world.cluster.run_until(world.serving, 30.0)
    assert status_of(world, second)["waiting"]["needs_operator"]

    world.cluster.answer(second, "promote", {"app": "shop", "slot": "web", "force": True})
    world.until_served(20.0)


def test_the_last_host_heals_at_once_if_the_others_died_one_after_another():
    world, home, (first, last) = settled(3, Partition.HEAL)
    world.cluster.kill(first)
    world.cluster.run(30.0)
    world.cluster.kill(home)
    assert world.until_served(15.0) is last


def test_a_short_absence_of_one_of_three_hosts_changes_no_voters():
    world, home, (away, _) = settled(3)
    world.cluster.cut(away)
    assert not world.cluster.run_until(lambda: len(voters_of(world, home)) != 3, 25.0)


def test_the_only_holder_takes_over_although_it_was_replaced_as_a_voter():
    world, home, (holder, *_) = settled(5, replicate=replace(DEFAULT, copies=1))
    world.cluster.cut(holder)
    world.cluster.run(15.0)
    assert holder not in voters_of(world, home)
    world.cluster.kill(home)
    world.cluster.heal()

    assert world.until_served(25.0) is holder
    assert keeps_serving(world, holder, 20.0)
    assert voters_of(world, holder) == set(world.cluster.live())


def test_a_witness_that_no_lease_needs_is_asked_less_often_but_never_ends_its_wait():
    world, _, others = settled(5, replicate=OFTEN)
    ends = {host: set() for host in others}
    for _ in range(48):
        world.cluster.run(1.0)
        for host in others:
            ends[host].add(group_on(host).local.wait.leases_end_at)
            assert group_on(host).local.wait.leases_end_at > world.cluster.clock.now + RENEW_S
    assert [len(ends[host]) > 6 for host in others] == [True, True, False, False]


def test_a_busy_disk_delays_no_lease():
    world, home, _ = settled(3, replicate=OFTEN)
    world.cluster.run(OFTEN.max_data_loss_s)  # From now on, the minimum keeps rising.
    minimum = group_on(home).local.record.minimum
    for host in world.cluster.hosts:
        host.timing.stalls, host.timing.stall_s = 1.0, 2.0

    def is_late():
        return group_on(home).lease.until < world.cluster.clock.now + LEASE_S - RENEW_S - 0.5

    assert not world.cluster.run_until(is_late, 20.0)
    assert group_on(home).local.record.minimum > minimum


@pytest.mark.parametrize("is_only_cut_off", [False, True])
def test_a_failover_reports_a_true_bound_of_the_lost_writes(is_only_cut_off):
    world, home, _ = settled(3)
    (world.cluster.cut if is_only_cut_off else world.cluster.kill)(home)
    served_s = world.cluster.clock.now
    while home in world.serving():
        served_s = world.cluster.clock.now
        world.cluster.run(0.1)
    successor = world.until_served(25.0)

    (entry,) = group_on(successor).local.state.data.group_entries.values()
    bound_s = entry.takeover.lost_s if is_only_cut_off else entry.takeover.lost_if_down_s
    assert 0 <= bound_s - (served_s - written_until_s(home, live_data(successor))) <= RENEW_S + 2
