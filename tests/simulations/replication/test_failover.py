"""The cases of the failover protocol that depend on timers or IO, on whole simulated agents."""

from __future__ import annotations

from dataclasses import replace

import pytest

from gary.core.replication.failover.protocol import LEASE_S, RENEW_S
from gary.core.replication.failover.records import Kind, Report
from gary.core.replication.group import Group
from gary.spec.replication import Replicate
from simulations.content import fence_workers
from simulations.host import Host
from tests.simulations.replicated import OFTEN, Replicated, database


def _group(host: Host) -> Group:
    assert host.agent is not None
    (group,) = host.agent.here.replicator.all_groups()
    return group


def _settled(replicate: Replicate = OFTEN, count: int = 3) -> tuple[Replicated, Host, list[Host]]:
    """Return a cluster whose group has its copies and voters, its home, and the other hosts."""
    world = Replicated(count)
    home = world.deploy(database(replicate=replicate))
    world.cluster.run(20.0)
    assert [len(voters) for voters in _group(home).local.record.voters] == [count]
    return world, home, [host for host in world.cluster.hosts if host is not home]


@pytest.mark.long
def test_a_lease_that_is_activated_late_ends_before_another_node_takes_over(monkeypatch: pytest.MonkeyPatch) -> None:
    world, home, _ = _settled()
    lease, fence = _group(home).lease, home.fences[_group(home).local.id]
    timers = set(fence.timers)
    assert world.cluster.run_until(lambda: not set(fence.timers) <= timers, 4.0, step_s=0.002)
    with monkeypatch.context() as slow:
        assert world.cluster.run_until(lambda: not lease.is_busy, 1.0, step_s=0.0001)
        slow.setattr(fence_workers, "NFT_S", 10.0)
        assert world.cluster.run_until(lambda: lease.is_busy, 1.0, step_s=0.002)
        world.cluster.cut(home)
        world.cluster.run(9.0)
    assert fence.active in timers

    assert world.cluster.run_until(lambda: any(host is not home for host in world.serving()), 15.0)
    assert fence.active not in timers
    assert home not in world.serving()


@pytest.mark.long
def test_a_home_whose_fence_is_slower_than_the_renewal_interval_keeps_its_lease(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world, home, _ = _settled()
    monkeypatch.setattr(fence_workers, "NFT_S", 0.55 * RENEW_S)
    assert not world.cluster.run_until(lambda: world.serving() != [home], 3 * LEASE_S)


@pytest.mark.long
def test_a_home_whose_voters_are_slower_than_the_renewal_interval_keeps_its_lease() -> None:
    world, home, voters = _settled()
    for voter in voters:
        voter.late_s = 1.5 * RENEW_S
    assert not world.cluster.run_until(lambda: world.serving() != [home], 3 * LEASE_S)


@pytest.mark.long
def test_the_groups_of_one_home_renew_their_leases_at_the_same_time() -> None:
    world = Replicated()
    for name in ("shop", "blog", "wiki", "chat"):  # More groups than hosts
        assert world.cluster.deploy(world.cluster.hosts[0], replace(database(), name=name)).error is None
        world.cluster.run(2.3)
    world.cluster.run(20.0)

    ends = [[fence.ends_s % RENEW_S for fence in host.fences.values()] for host in world.cluster.hosts]
    assert sum(map(len, ends)) == 4
    assert all(max(each) - min(each) < 0.01 for each in ends if each)


@pytest.mark.long
def test_a_holder_that_was_cut_off_does_not_start_from_its_outdated_copy() -> None:
    world, home, others = _settled(replace(OFTEN, copies=1), 4)
    (holder,) = (host for host in others if host in world.holders())
    world.cluster.cut(holder)
    world.cluster.run(OFTEN.max_data_loss_s + 15.0)
    world.cluster.kill(home)
    world.cluster.heal()

    assert not world.cluster.run_until(lambda: bool(world.serving()), 60.0)
    assert _group(holder).candidacy.waiting == "no reachable copy is recent enough"


def test_a_holder_does_not_call_its_copy_old_if_the_new_home_dies_before_it_has_sent_one() -> None:
    world, home, others = _settled(count=5)
    holders = [host for host in others if host in world.holders()]
    world.cluster.kill(home)
    assert world.cluster.run_until(lambda: any(_group(h).local.voter.is_home for h in holders), 60.0, step_s=0.01)
    new, holder = sorted(holders, key=lambda host: not _group(host).local.voter.is_home)
    new.fails_transfers = True
    assert world.cluster.run_until(lambda: _group(holder).local.record.home == new.node, 10.0)
    world.cluster.kill(new)
    world.cluster.run(30.0)
    assert _group(holder).candidacy.waiting == "its first copy as the new home has not arrived"


@pytest.mark.long
def test_a_home_whose_engine_is_down_stops_renewing_and_does_not_stand_against_a_candidate() -> None:
    world, home, (candidate, voter) = _settled()
    record = _group(home).local.record
    home.engine.go_down()
    assert world.cluster.run_until(lambda: _group(home).home.resignation.is_running, 90.0)
    term = record.term._replace(number=record.term.number + 1, candidate=candidate.node)
    _group(home).received(voter.node, Report(Kind.REPLY, 0, term, record))

    assert not world.cluster.run_until(lambda: _group(home).local.voter.live != record.term, 5.0)
    world.until_served(30.0, but=home)


def test_hosts_that_boot_together_wait_for_a_slower_home() -> None:
    world, home, others = _settled()
    for host in world.cluster.hosts:
        world.cluster.kill(host)
    for host in others:
        world.cluster.start(host)

    assert not world.cluster.run_until(lambda: bool(world.serving()), 40.0)
    world.cluster.start(home)
    assert world.until_served(30.0) is home


@pytest.mark.long
def test_a_lone_survivor_that_is_forced_keeps_serving() -> None:
    world, home, (survivor, other) = _settled()
    world.cluster.kill(home)
    world.cluster.kill(other)
    assert not world.cluster.run_until(lambda: bool(world.serving()), 30.0)
    _group(survivor).candidacy.promote(is_forced=True)

    assert world.until_served(30.0) is survivor
    assert not world.cluster.run_until(lambda: world.serving() != [survivor], 40.0)


@pytest.mark.long
def test_the_final_snapshot_of_a_slow_shutdown_stays_recent_enough() -> None:
    world, home, others = _settled()
    for host in others:
        host.engine.go_down()
    world.cluster.run(15.0)
    _group(home).shut_down()
    world.cluster.run(OFTEN.max_data_loss_s + 15.0)
    assert _group(home).local.voter.is_home
    world.cluster.kill(home)
    for host in others:
        host.engine.come_up()

    world.until_served(60.0, but=home)
