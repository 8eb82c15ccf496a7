"""The calendar of backups and scheduled jobs: cron schedules, time zones, and the periods that retention counts. No IO.

The cron library is imported on first use, so that an agent without a schedule does not load it.
"""

from __future__ import annotations

import math
from bisect import bisect_right
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import lru_cache
from typing import Final

CATCH_UP_S: Final = 3600
"""How late a scheduled backup or run may begin. After that it is skipped, or it could begin at any time of day."""

_NAMED: Final = {"@hourly": "0 * * * *", "@daily": "0 0 * * *", "@weekly": "0 0 * * 0", "@monthly": "0 0 1 * *"}
_FIELDS: Final = 5
_CACHE_SIZE: Final = 256


@dataclass(frozen=True, slots=True)
class TimeZone:
    """A time zone with its rules, so that all nodes compute the same times without a time zone database.

    ``offsets``: pairs of a Unix time and the seconds by which local time is ahead of UTC from then on, in order. The
    first offset also applies before its time.
    """

    name: str = "UTC"
    offsets: tuple[tuple[int, int], ...] = ((0, 0),)


UTC_ZONE: Final = TimeZone()


def next_time_s(schedule: str, after_s: int, zone: TimeZone = UTC_ZONE) -> float:
    """Return the first Unix time of ``schedule`` after ``after_s``, or infinity. Raises ``ValueError`` if invalid.

    Daylight saving works as in Debian's cron. If the minute or the hour begins with ``*``, the schedule follows the
    local clock. Any other schedule has fixed times of day: a time that the clock skips is due when the clock changes,
    and a time that the clock repeats is due only the first time.
    """
    is_fixed = not any(field.startswith("*") for field in _NAMED.get(schedule, schedule).split()[:2])
    offsets = zone.offsets
    first = max(0, bisect_right(offsets, after_s, key=lambda pair: pair[0]) - 1)
    for index, (start_s, offset_s) in enumerate(offsets[first:], first):
        is_ahead = index > first
        local_s = (start_s - 1 if is_ahead else after_s) + offset_s
        if is_fixed and index:
            shown_s = start_s - 1 + offsets[index - 1][1]  # The last local time before the clock changed.
            local_s = shown_s if is_ahead else max(local_s, shown_s)
        found_s = max(_next_local_s(schedule, local_s // 60) - offset_s, start_s if is_ahead else after_s)
        if index + 1 == len(offsets) or found_s < offsets[index + 1][0] or found_s == math.inf:
            break
    return found_s


@lru_cache(_CACHE_SIZE)
def _next_local_s(schedule: str, minute: int) -> float:
    """Return the first time of ``schedule`` after the given minute since 1970, on a clock that never changes."""
    from cronsim import CronSim, CronSimError

    expression = _NAMED.get(schedule, schedule)
    expected = f"expected five cron fields such as '0 3 * * *', or one of {', '.join(_NAMED)}"
    if len(expression.split()) != _FIELDS:
        raise ValueError(f"invalid schedule {schedule[:64]!r}: {expected}")
    try:
        found = next(CronSim(expression, datetime.fromtimestamp(minute * 60, UTC)), None)
    except CronSimError as error:
        raise ValueError(f"invalid schedule {schedule[:64]!r} ({str(error).lower()}): {expected}") from error
    return math.inf if found is None else found.timestamp()


def due_time_s(schedule: str, zone: TimeZone, done_s: float, now_s: float) -> float:
    """Return the first time of ``schedule`` after ``done_s`` that is not too late to begin at ``now_s``."""
    return next_time_s(schedule, int(max(0, done_s, now_s - CATCH_UP_S)), zone)


def checked_schedule(schedule: str) -> str:
    """Return ``schedule`` with single spaces. Raises ``ValueError`` if it is invalid or never due."""
    if next_time_s(schedule, 0) == math.inf:
        raise ValueError(f"invalid schedule {schedule[:64]!r}: it is never due")
    return " ".join(schedule.split())


def periods_of(time_s: int) -> tuple[object, ...]:
    """Return values that identify the hour, day, ISO week, month and year of a Unix time, in UTC."""
    time = datetime.fromtimestamp(time_s, UTC)
    return time_s // 3600, time.date(), time.isocalendar()[:2], (time.year, time.month), time.year
