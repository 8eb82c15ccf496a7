"""Replicated volumes on simulated clusters: the three modes, planned work, and turning replication on and off."""

from __future__ import annotations

from dataclasses import replace

import pytest

from gary.spec import Partition
from simulations.content.snapshot_stores import SnapshotStores
from tests.simulations.replicated import OFTEN, VOLUME, Replicated, database, live_data, snapshots
from tests.simulations.support import long, soak


def group_on(host):
    (group,) = host.agent.here.replicator.all_groups()
    return group


def with_copies(count=3, partition=Partition.FAILOVER, replicate=OFTEN, **service):
    world = Replicated(count)
    home = world.deploy(database(partition, replicate, **service))
    assert world.cluster.run_until(lambda: len(world.holders()) == min(count, 1 + replicate.copies), 30.0)
    world.cluster.run(12.0)
    return world, home


def writers(host):
    return [run.host for run in live_data(host)]


def test_a_service_survives_the_loss_of_its_home_twice():
    world, first = with_copies(5)
    world.cluster.kill(first)
    second = world.until_served(22.0)
    assert world.cluster.run_until(lambda: len([host for host in world.holders() if host is not first]) == 3, 90.0)
    world.cluster.run(15.0)
    world.cluster.kill(second)
    third = world.until_served(22.0)
    assert writers(third) == [first.name, second.name, third.name]
    assert world.safely.violations == []


def test_a_home_that_is_cut_off_is_fenced_first_and_keeps_its_last_writes():
    world, old = with_copies()
    world.cluster.cut(old)
    assert world.cluster.run_until(lambda: world.serving() != [old], 16.0)
    assert world.serving() == []
    new = world.until_served(10.0)
    world.cluster.heal()
    world.cluster.run(60.0)
    assert world.serving() == [new]
    assert live_data(old) == ()
    assert [s.reason for s in group_on(old).local.store.snapshots if s.kept_on] == [
        "this host's last writes, which a failover left behind"
    ]
    assert group_on(old).local.store.newest.term == group_on(new).local.record.term
    assert world.safely.violations == []


@pytest.mark.parametrize("partition", [Partition.FAILOVER, long(Partition.HEAL), long(Partition.HOLD)])
def test_restarting_the_agent_restarts_no_container(partition):
    world, home = with_copies(partition=partition)
    started = world.cluster.started()
    world.cluster.stop(home)
    world.cluster.run(8.0)
    world.cluster.start(home)
    assert not world.cluster.run_until(lambda: world.serving() != [home], 60.0)
    assert world.cluster.started() == started


def test_hold_waits_for_a_promotion():
    world, old = with_copies(partition=Partition.HOLD)
    world.cluster.kill(old)
    assert not world.cluster.run_until(world.serving, 200.0)
    new = world.cluster.live()[0]
    promotion = group_on(new).candidacy.promote(is_forced=True)
    assert world.until_served(10.0) is new
    assert (promotion.is_over, promotion.error) == (True, "")
    assert writers(new) == [old.name, new.name]
    world.cluster.start(old)
    assert not world.cluster.run_until(lambda: world.serving() != [new], 60.0)


def test_with_hold_a_home_that_is_cut_off_stays_the_only_one_that_serves():
    world, home = with_copies(partition=Partition.HOLD)
    world.cluster.cut(home)
    assert not world.cluster.run_until(lambda: world.serving() != [home], 60.0)


def test_heal_takes_over_on_the_last_host():
    world, old = with_copies(2, Partition.HEAL)
    world.cluster.kill(old)
    assert writers(world.until_served(20.0))[0] == old.name


@pytest.mark.parametrize("partition", [Partition.FAILOVER, long(Partition.HOLD), soak(Partition.HEAL)])
def test_a_handover_reaches_a_node_that_has_no_copy_yet(partition):
    world, old = with_copies(4, partition)
    (target,) = (host for host in world.cluster.hosts if host not in world.holders())
    handover = group_on(old).home.operations.hand_over(target.node)
    assert world.cluster.run_until(lambda: old not in world.serving(), 30.0), handover
    assert world.until_served(5.0) is target
    assert writers(target) == [old.name, target.name]
    world.cluster.run(30.0)
    assert len(world.holders()) == 3
    assert not any(s.kept_on for host in world.holders() for s in group_on(host).local.store.snapshots)
    assert world.safely.violations == []


@pytest.mark.long
def test_only_the_target_of_a_move_pulls_while_the_service_is_stopped():
    world, old = with_copies()
    target, other = (host for host in world.cluster.hosts if host is not old)
    handover = group_on(old).home.operations.hand_over(target.node)
    assert world.cluster.run_until(lambda: handover.step == "sending the final snapshot", 30.0, step_s=0.01)
    world.cluster.run(0.3)
    offered, final = group_on(old).transfers.offered, handover.final
    assert (final in offered[target.node], final in offered[other.node]) == (True, False)
    assert world.cluster.run_until(lambda: group_on(other).local.store.newest > final, 15.0)


@pytest.mark.long
@pytest.mark.parametrize("partition", [Partition.FAILOVER, Partition.HEAL])
def test_a_shutdown_hands_over(partition):
    world, old = with_copies(partition=partition)
    world.cluster.shut_down(old)
    world.until_served(6.0, but=old)
    assert world.safely.violations == []


@pytest.mark.long
def test_a_shutdown_with_hold_sends_a_final_snapshot_and_resumes_after_the_boot():
    world, home = with_copies(partition=Partition.HOLD)
    before = set(snapshots(home))
    world.cluster.shut_down(home)
    world.cluster.run(30.0)
    (final,) = set(snapshots(home)) - before
    assert all(final in snapshots(host) for host in world.cluster.hosts)
    world.cluster.start(home)
    assert world.until_served(20.0) is home


@pytest.mark.long
@pytest.mark.parametrize("partition", [Partition.HOLD, Partition.FAILOVER])
def test_turning_replication_on_and_off_keeps_the_data_with_one_restart_each(partition):
    world = Replicated()
    home = world.deploy(database(Partition.HOLD, None))
    world.deploy(database(partition))
    world.cluster.run(30.0)
    assert writers(home) == [home.name] * 2
    world.deploy(database(Partition.HOLD, None))
    world.cluster.run(30.0)
    assert world.serving() == [home]
    assert len(home.data.contents["shop_data"]) == 3
    assert (live_data(home), world.holders()) == ((), [home])
    assert world.safely.violations == []


@pytest.mark.long
def test_changing_the_mode_or_the_interval_restarts_nothing():
    world, home = with_copies(partition=Partition.HOLD)
    started = world.cluster.started()
    for partition, voters in ((Partition.FAILOVER, 3), (Partition.HOLD, 1)):
        world.deploy(database(partition, replace(OFTEN, every_s=float(voters))))
        assert not world.cluster.run_until(lambda: world.serving() != [home], 30.0)
        assert len(group_on(home).local.record.all_voters) == voters
    world.cluster.stop(home)
    assert not world.cluster.run_until(lambda: world.serving() != [home], 30.0)
    assert world.cluster.started() == started


@pytest.mark.long
def test_a_witness_votes_if_there_is_only_one_holder():
    world, old = with_copies(replicate=replace(OFTEN, copies=1))
    (holder,) = (host for host in world.holders() if host is not old)
    world.cluster.kill(old)
    assert world.until_served(22.0) is holder


@pytest.mark.long
def test_a_restore_keeps_the_present_state():
    world, home = with_copies()
    restoration = group_on(home).home.operations.restore(group_on(home).local.store.snapshots[0].position, home.node)
    assert world.cluster.run_until(lambda: restoration.is_over, 20.0)
    assert world.until_served(10.0) is home
    world.cluster.run(240.0)
    assert group_on(home).local.store.find(restoration.kept).reason == "the state before a restore"
    assert len(snapshots(home)) < 24


@pytest.mark.long
def test_a_removed_application_finds_its_replicated_data_again():
    world, home = with_copies()
    assert world.cluster.command(home, "remove", {"app": "shop"}).error is None
    world.cluster.run(40.0)
    assert world.deploy(database()) is home
    assert writers(home) == [home.name] * 2
    world.cluster.run(30.0)
    world.cluster.kill(home)
    world.until_served(22.0)


@pytest.mark.long
def test_a_home_whose_store_does_not_open_lets_another_node_take_over(monkeypatch):
    def open_slowly(stores, host, request):
        yield 1000.0 if host in hanging else 0.0
        return (yield from original(stores, host, request))

    original, hanging = SnapshotStores._open, []
    monkeypatch.setattr(SnapshotStores, "_open", open_slowly)
    world, home = with_copies()
    hanging.append(home)
    world.cluster.restart(home)
    world.until_served(40.0, but=home)


@pytest.mark.long
def test_a_new_service_and_its_copies_avoid_hosts_without_btrfs():
    world = Replicated(4)
    for host in world.cluster.hosts[:2]:
        host.lacks_btrfs = True
    assert not world.deploy(database(Partition.HOLD)).lacks_btrfs
    assert world.cluster.run_until(lambda: world.holders() == world.cluster.hosts[2:], 40.0)


@pytest.mark.long
def test_a_running_service_stays_up_if_its_host_cannot_replicate():
    world = Replicated()
    home = world.deploy(database(Partition.HOLD, None))
    home.lacks_btrfs, started = True, world.cluster.started()
    world.deploy(database())
    assert not world.cluster.run_until(lambda: world.serving() != [home], 30.0)
    assert world.cluster.started() == started
    home.lacks_btrfs = False
    assert world.cluster.run_until(lambda: len(world.holders()) == 3, 90.0)


@pytest.mark.long
def test_another_writer_takes_over_the_data_and_its_reader_fails_over_with_it():
    world, old = with_copies()
    spec = database()
    writer = replace(spec.services[0], name="db")
    reader = replace(writer, name="web", mounts=(replace(VOLUME, read_only=True),), replicate=None)
    world.deploy(replace(spec, services=(writer, replace(reader, partition=Partition.HEAL))))
    world.cluster.run(40.0)
    assert [run.slot for run in live_data(old)] == ["web/1", "db/1"]
    world.cluster.kill(old)
    new = world.until_served(22.0)
    world.cluster.run(5.0)
    assert [run.slot for run in live_data(new)] == ["web/1", "db/1", "db/1"]
    assert world.cluster.running() == {"db/1": [new.name], "web/1": [new.name]}
    assert world.safely.violations == []
