"""The times of a schedule, compared with a model that watches a local clock minute by minute."""

from __future__ import annotations

from datetime import datetime, timedelta
from zoneinfo import ZoneInfo

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gary.compose.schedules import time_zone
from gary.spec.schedules import next_time_s

ZONES = ("Europe/Berlin", "America/Santiago", "Australia/Lord_Howe", "Africa/Casablanca", "Antarctica/Troll")
"""They include changes at midnight, by half an hour, by two hours, and on dates that follow no yearly rule."""
MINUTES = {"0": {0}, "30": {30}, "15,45": {15, 45}, "*/20": {0, 20, 40}}
HOURS = {"0": {0}, "2": {2}, "23": {23}, "1-3": {1, 2, 3}, "*": set(range(24)), "*/2": set(range(0, 24, 2))}
MINUTE = timedelta(minutes=1)


def watched(minute: str, hour: str, zone: ZoneInfo, after_s: int) -> int:
    """Return when a cron daemon that has been running for hours starts the job next."""
    is_fixed, time_s = "*" not in minute + hour, after_s // 60 * 60 - 3 * 3600
    latest = datetime.fromtimestamp(time_s, zone).replace(tzinfo=None)
    while True:
        time_s += 60
        local = datetime.fromtimestamp(time_s, zone).replace(tzinfo=None)
        new = [latest + MINUTE * step for step in range(1, (local - latest) // MINUTE + 1)]
        latest = max(latest, local)
        shown = new if is_fixed else [local]
        if time_s > after_s and any(time.minute in MINUTES[minute] and time.hour in HOURS[hour] for time in shown):
            return time_s


@given(st.sampled_from(ZONES), st.sampled_from(list(MINUTES)), st.sampled_from(list(HOURS)), st.data())
def test_times_near_a_change_of_the_clock_are_those_of_a_cron_daemon(
    name: str, minute: str, hour: str, data: st.DataObject
) -> None:
    zone = time_zone(name)
    change_s, _ = data.draw(st.sampled_from(zone.offsets[1:]))
    after_s = change_s + data.draw(st.integers(-12, 12)) * 900 + data.draw(st.sampled_from((-1, 0, 1, 59)))
    assert next_time_s(f"{minute} {hour} * * *", after_s, zone) == watched(minute, hour, ZoneInfo(name), after_s)


@given(st.sampled_from((*ZONES, "Asia/Kathmandu", "UTC")), st.integers(1_600_000_000, 4_100_000_000))
def test_a_stored_zone_has_the_offsets_of_the_database(name: str, time_s: int) -> None:
    _, offset_s = max(pair for pair in time_zone(name).offsets if pair[0] <= time_s)
    assert timedelta(seconds=offset_s) == datetime.fromtimestamp(time_s, ZoneInfo(name)).utcoffset()


@pytest.mark.parametrize(
    ("schedule", "after", "expected"),
    [
        ("30 2 * * *", "2026-03-28T12:00+01:00", ["2026-03-29T03:00+02:00", "2026-03-30T02:30+02:00"]),
        ("30 2 * * *", "2026-10-24T12:00+02:00", ["2026-10-25T02:30+02:00", "2026-10-26T02:30+01:00"]),
        ("@hourly", "2026-10-25T01:30+02:00", ["2026-10-25T02:00+02:00", "2026-10-25T02:00+01:00"]),
        ("@monthly", "2026-03-15T00:00+01:00", ["2026-04-01T00:00+02:00", "2026-05-01T00:00+02:00"]),
        ("0 0 29 2 *", "2024-03-01T00:00+01:00", ["2028-02-29T00:00+01:00", "2032-02-29T00:00+01:00"]),
    ],
)
def test_times_in_berlin(schedule: str, after: str, expected: list[str]) -> None:
    time_s = datetime.fromisoformat(after).timestamp()
    for text in expected:
        time_s = next_time_s(schedule, int(time_s), time_zone("Europe/Berlin"))
        assert time_s == datetime.fromisoformat(text).timestamp()
