"""When a home takes snapshots: soon after a write, within a budget, and not while the data stays the same."""

from __future__ import annotations

from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gary.core.replication.failover.protocol import RENEW_S
from gary.core.replication.home import snapshot_schedule
from gary.core.replication.home.snapshot_schedule import (
    AGE_S,
    INTERVAL_S,
    INTERVAL_S_MIN,
    LOAD_BYTES_PER_S,
    SHARE,
    RecentRounds,
)
from gary.spec import Partition
from gary.spec.replication import Replicate
from gary.storage.base import PutRecord, Table
from simulations.checkers.replicated_copies import RECENT_S, RestoredCopies
from simulations.checkers.replicated_writes import ReplicatedWrites
from simulations.content import snapshot_stores
from tests.simulations.replicated import OFTEN, Replicated, database
from tests.simulations.support import growth

DEFAULT = Replicate()


class World(Replicated):
    def __init__(self, replicate=DEFAULT, partition=Partition.FAILOVER):
        super().__init__(3)
        self.stores = self.cluster.transfer_service.stores
        self.taken = []
        self.stores.watch(self._changed)
        self.home = self.deploy(database(partition, replicate))
        self.cluster.run(30.0)

    def _changed(self, host, request):
        if isinstance(request, snapshot_stores.TakeSnapshot):
            self.taken.append(self.cluster.clock.now)

    def taken_in(self, duration_s):
        before = len(self.taken)
        self.cluster.run(duration_s)
        return len(self.taken) - before

    def become_quiet(self):
        self.stores.is_quiet = True
        self.cluster.run(10.0)

    def status(self):
        host = next(host for host in self.cluster.live() if host is not self.home)
        (group,) = self.cluster.answer(host, "status", {"app": "shop"})["replication"]
        return group

    def takeover(self):
        self.cluster.kill(self.home)
        new = self.until_served(25.0)
        (group,) = new.agent.here.replicator.all_groups()
        return group.local.state.data.group_entries[group.local.id].takeover


def rounds(*durations_s, bytes_per_s=0.0):
    recent = RecentRounds()
    for duration_s in durations_s:
        recent.add(duration_s, bytes_per_s)
    return recent


@given(st.floats(0, 100), st.integers(1, 50))
def test_quiet_groups_stay_within_their_share_of_the_time(round_s, count):
    each = rounds(round_s, round_s)
    assert each.interval_s([each] * (count - 1)) == pytest.approx(max(INTERVAL_S, count * round_s / SHARE))


@given(st.floats(0, 100), st.integers(1, 50))
def test_a_group_under_load_leaves_the_others_their_share(round_s, others):
    each = rounds(round_s, round_s, bytes_per_s=LOAD_BYTES_PER_S)
    assert each.interval_s([each] * others) >= max(INTERVAL_S_MIN, 0.999 * others * round_s / SHARE)


@given(st.lists(st.floats(0, 100), min_size=1), st.floats(LOAD_BYTES_PER_S, 1e10))
def test_under_load_a_copy_is_replaced_in_time_or_without_a_pause(durations_s, bytes_per_s):
    interval_s, round_s = rounds(*durations_s, bytes_per_s=bytes_per_s).interval_s([]), durations_s[-1]
    assert INTERVAL_S_MIN <= interval_s <= max(AGE_S - round_s, round_s)


def test_neither_one_slow_round_nor_a_slow_neighbour_delays_a_quiet_group():
    assert rounds(0.3, 0.3, 20.0).interval_s([rounds(20.0, 20.0)]) == INTERVAL_S


def test_a_group_under_load_is_copied_in_time_beside_quiet_ones():
    busy = rounds(1.0, 1.0, bytes_per_s=1e6)
    assert busy.interval_s([rounds(0.2, 0.2)] * 5) + 1.0 < AGE_S


def test_by_default_the_copies_of_a_busy_service_lack_at_most_five_seconds():
    world = World()
    for _ in range(30):
        world.cluster.run(0.7)
        assert all(copy["age_s"] <= 5 for copy in world.status()["copies"])
    assert world.status()["max_data_loss_s"] == 180


@pytest.mark.long
@pytest.mark.parametrize("replicate", [replace(DEFAULT, is_default_explicit=True), OFTEN])
def test_an_explicit_interval_is_kept(replicate):
    assert World(replicate).taken_in(2 * replicate.every_s) == 2


@pytest.mark.long
@pytest.mark.parametrize(("pull_s", "changed_bytes", "age_s"), [(2.0, 10**7, 5), (7.0, 10**8, 15), (14.0, 10**9, 30)])
def test_copies_keep_up_with_a_lasting_load(monkeypatch, pull_s, changed_bytes, age_s):
    world = World()
    monkeypatch.setattr(world.cluster.transfer_service.stores, "incremental_pull_s", pull_s)
    world.stores.changed_bytes = changed_bytes
    world.cluster.run(10.0)
    assert not world.cluster.run_until(lambda: world.home.agent.gauges()["copy_age_seconds"] > age_s, 90.0)


@pytest.mark.long
def test_slow_rounds_of_a_quiet_group_are_rarer_but_not_beyond_a_minute(monkeypatch):
    world = World()
    for pull_s, counts in ((4.0, (9, 10)), (30.0, (2,)), (0.5, (29, 30))):
        monkeypatch.setattr(world.cluster.transfer_service.stores, "incremental_pull_s", pull_s)
        world.cluster.run(120.0)
        assert world.taken_in(120.0) in counts


@pytest.mark.long
@pytest.mark.parametrize(("replicate", "partition"), [(DEFAULT, Partition.FAILOVER), (OFTEN, Partition.HOLD)])
def test_unchanged_data_needs_no_snapshot_and_no_write_and_is_never_late(replicate, partition):
    world = World(replicate, partition)
    world.become_quiet()
    world.cluster.run(2 * replicate.max_data_loss_s)
    writes = [host.storage.writes_count for host in world.cluster.hosts]
    assert world.taken_in(2 * replicate.max_data_loss_s) == 0
    assert [host.storage.writes_count for host in world.cluster.hosts] == writes
    assert [(copy["is_late"], copy["age_s"] <= 5) for copy in world.status()["copies"]] == [(False, True)] * 2

    world.stores.is_quiet = False
    assert world.taken_in(1.5) == 1


@pytest.mark.long
def test_an_unchanged_copy_takes_over_long_after_it_was_made_and_after_a_restart():
    world = World(OFTEN)
    world.become_quiet()
    world.cluster.run(2 * OFTEN.max_data_loss_s)
    world.cluster.stop(world.home)
    world.cluster.start(world.home)
    assert world.taken_in(2 * OFTEN.max_data_loss_s) == 0
    assert world.takeover().lost_s <= 25


@pytest.mark.long
def test_a_copy_of_data_that_has_changed_again_becomes_too_old():
    world = World(OFTEN)
    world.become_quiet()
    world.cluster.run(2 * OFTEN.max_data_loss_s)
    world.stores.is_quiet, world.home.fails_transfers = False, True
    world.cluster.run(OFTEN.max_data_loss_s + 5)
    assert world.status()["late_copies"] == 2
    world.cluster.kill(world.home)
    assert not world.cluster.run_until(world.serving, 40.0)


@pytest.mark.long
def test_a_watch_that_hangs_does_not_stop_the_snapshots(monkeypatch):
    world = World(OFTEN)
    world.become_quiet()
    monkeypatch.setattr(snapshot_stores, "POLL_S", 1000.0)
    world.cluster.run(2.0)
    world.stores.is_quiet = False
    assert world.taken_in(OFTEN.max_data_loss_s) >= 1
    assert world.status()["late_copies"] == 0


@pytest.mark.long
def test_the_checker_of_idle_clusters_finds_snapshots_that_exceed_the_budget(monkeypatch):
    world = World()
    world.cluster.run(DEFAULT.max_data_loss_s)
    assert growth(world.cluster, 30.0) == []
    monkeypatch.setattr(RecentRounds, "interval_s", lambda *_: 0.0)
    snapshots, traffic = growth(world.cluster, 30.0)
    assert "snapshots" in snapshots
    assert "bytes per second" in traffic


@pytest.mark.long
def test_idle_groups_share_their_frames_and_are_rarely_advanced():
    world, count, renewals = World(), 9, 20

    def totals():
        groups = (group for host in world.cluster.hosts for group in host.agent.here.replicator.all_groups())
        advances = sum(group.local.advances for group in groups)
        return world.cluster.counters["leases"], world.cluster.network.sent["frames"], advances

    def idle_work():
        world.become_quiet()
        world.cluster.run(30.0)
        before = totals()
        world.cluster.run(renewals * RENEW_S)
        return [after - first for first, after in zip(before, totals(), strict=True)]

    _, frames_of_one, _ = idle_work()
    for number in range(1, count):
        assert world.cluster.deploy(world.home, replace(database(replicate=DEFAULT), name=f"app{number}")).error is None
    leases, frames, advances = idle_work()
    assert leases == pytest.approx(renewals * count, abs=count)
    assert frames - frames_of_one < 2 * leases
    assert advances < 1.5 * leases


@pytest.mark.long
def test_snapshots_are_frequent_again_as_soon_as_a_holder_is_back():
    world = World()
    world.home.fails_transfers = True
    assert world.taken_in(20.0) <= 1
    world.home.fails_transfers = False
    assert world.taken_in(30.0) >= 4


@pytest.mark.long
def test_the_checker_of_idle_clusters_finds_more_disk_writes_than_snapshots_need():
    world = World()
    for number in range(int(30.0 / INTERVAL_S) + 10):
        write = [PutRecord(Table.NODE, "same", b"again")]
        world.cluster.clock.after(float(number), lambda write=write: world.home.storage.write(write))
    assert any(f"{world.home.name} wrote to disk" in problem for problem in growth(world.cluster, 30.0))


@pytest.mark.long
def test_the_checker_of_copies_finds_those_that_do_not_follow_changes(monkeypatch):
    world = Replicated()
    checker = RestoredCopies(ReplicatedWrites(world.cluster))
    world.deploy(database(replicate=DEFAULT))
    world.cluster.run(30.0)
    assert list(checker.judge(world.cluster)) == []
    monkeypatch.setattr(snapshot_schedule, "INTERVAL_S", DEFAULT.every_s)
    world.cluster.run(RECENT_S + 10.0)
    assert list(checker.judge(world.cluster)) == ["web/1 has 0 recent copies, expected 2"]
