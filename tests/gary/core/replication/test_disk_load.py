"""The daily writes and the speed of a disk, from the counters of its image."""

from __future__ import annotations

from gary.core.replication.store.disk_load import DiskLoad
from gary.volumes.replication.snapshots import DiskActivity


def load_after(duration_s: int, per_s: DiskActivity) -> DiskLoad:
    load = DiskLoad()
    for now in range(0, duration_s + 1, 4):
        load.note(DiskActivity(*(1000 + now * rate for rate in per_s)), now)
    return load


def test_the_daily_writes_are_those_of_the_last_hour_and_fall_when_the_writes_stop() -> None:
    assert load_after(40, DiskActivity(1000)).written_bytes_per_day(40) == 0
    load = load_after(7200, DiskActivity(1000))
    assert [load.written_bytes_per_day(now) for now in (7200, 9000, 10_800)] == [86_400_000, 43_200_000, 0]


def test_counters_that_begin_again_give_no_negative_rate() -> None:
    load = load_after(600, DiskActivity(1000))
    load.note(DiskActivity(), 604)
    load.note(DiskActivity(60), 664)
    assert load.written_bytes_per_day(664) == 86_400


def test_a_disk_is_too_slow_only_if_it_is_both_busy_and_slow() -> None:
    assert load_after(120, DiskActivity(0, busy_s=0.96, flushes=48)).slow_sync_ms(120) == 40
    assert load_after(120, DiskActivity(0, busy_s=0.04, flushes=2)).slow_sync_ms(120) == 0
    assert load_after(120, DiskActivity(0, busy_s=0.96, flushes=2000)).slow_sync_ms(120) == 0
    assert load_after(120, DiskActivity(0, busy_s=0.96, flushes=0)).slow_sync_ms(120) == 0
