"""When a home takes snapshots: soon after a write, within a budget, and not while the data stays the same."""

from __future__ import annotations

import math
from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gary.core.failover.protocol import RENEW_S
from gary.core.replication.home import snapshot_schedule
from gary.core.replication.home.snapshot_schedule import BURST_S, BYTES_PER_S, INTERVAL_S_MIN, SHARE, Budget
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
        return group.local.state.group_entries[group.local.id].takeover


def intervals(rounds, busy_groups=1, every_s=math.inf):
    budget, now = Budget(), 0.0
    for round_s, size_bytes in rounds:
        began_at, now = now, max(now + round_s, budget.spend(now, round_s, size_bytes, busy_groups, now + every_s))
        yield now - began_at


@given(st.lists(st.tuples(st.floats(0, 100), st.integers(0, 10**10)), min_size=1, max_size=30), st.integers(1, 20))
def test_a_group_stays_within_its_part_of_the_budget(rounds, busy_groups):
    spacing = list(intervals(rounds, busy_groups))
    allowed_s = 1.001 * (sum(spacing) + BURST_S) / busy_groups
    assert min(spacing) >= 0.999 * INTERVAL_S_MIN
    assert sum(round_s for round_s, _ in rounds) <= SHARE * allowed_s
    assert sum(size_bytes for _, size_bytes in rounds) <= BYTES_PER_S * allowed_s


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


def test_a_lasting_load_gets_a_smaller_share_than_single_long_rounds():
    assert list(intervals([(6.0, 0), (1.0, 0)] * 10))[-2:] == [17.0, 4.0]
    assert list(intervals([(6.0, 0)] * 10))[-2:] == [36.0, 36.0]


def test_a_lasting_load_leaves_no_debt():
    assert list(intervals([(20.0, 10**9)] * 10 + [(0.5, 0)], every_s=60.0))[-2:] == [60.0, INTERVAL_S_MIN]


@pytest.mark.long
def test_a_burst_of_writes_does_not_delay_the_next_snapshots(monkeypatch):
    world = World()
    with monkeypatch.context() as burst:
        burst.setattr(snapshot_stores, "CHANGED_BYTES", 300 * 10**6)
        assert world.taken_in(INTERVAL_S_MIN) == 1
    assert world.taken_in(20.0) >= 4


@pytest.mark.long
def test_slow_rounds_and_large_changes_are_rarer_but_not_beyond_a_minute(monkeypatch):
    world = World()
    monkeypatch.setattr(snapshot_stores, "INCREMENTAL_PULL_S", 4.0)
    world.cluster.run(30.0)
    assert world.taken_in(60.0) in (3, 4)
    monkeypatch.setattr(snapshot_stores, "INCREMENTAL_PULL_S", 8.0)
    world.cluster.run(45.0)
    assert world.taken_in(120.0) == 2
    monkeypatch.setattr(snapshot_stores, "INCREMENTAL_PULL_S", 0.5)
    world.cluster.run(60.0)
    assert world.taken_in(30.0) >= 7
    monkeypatch.setattr(snapshot_stores, "CHANGED_BYTES", 10**9)
    world.cluster.run(30.0)
    assert world.taken_in(120.0) == 2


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
    monkeypatch.setattr(Budget, "spend", lambda *_: 0.0)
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
    for number in range(int(30.0 / INTERVAL_S_MIN) + 10):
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
    monkeypatch.setattr(snapshot_schedule, "INTERVAL_S_MIN", DEFAULT.every_s)
    world.cluster.run(RECENT_S + 10.0)
    assert list(checker.judge(world.cluster)) == ["web/1 has 0 recent copies, expected 2"]
