"""The calendar of backups, in UTC: cron schedules, and the periods that retention counts. No IO.

The cron library is imported on first use, so that an agent without a schedule does not load it.
"""

from __future__ import annotations

import math
from datetime import UTC, datetime
from functools import lru_cache
from typing import Final

_NAMED: Final = {"@hourly": "0 * * * *", "@daily": "0 0 * * *", "@weekly": "0 0 * * 0", "@monthly": "0 0 1 * *"}
_FIELDS: Final = 5
_CACHE_SIZE: Final = 256


@lru_cache(_CACHE_SIZE)
def next_time_s(schedule: str, after_s: int) -> float:
    """Return the first Unix time of ``schedule`` after ``after_s``, or infinity. Raises ``ValueError`` if invalid."""
    from cronsim import CronSim, CronSimError

    expression = _NAMED.get(schedule, schedule)
    expected = f"expected five cron fields such as '0 3 * * *', or one of {', '.join(_NAMED)}"
    if len(expression.split()) != _FIELDS:
        raise ValueError(f"invalid schedule {schedule[:64]!r}: {expected}")
    try:
        found = next(CronSim(expression, datetime.fromtimestamp(after_s, UTC)), None)
    except CronSimError as error:
        raise ValueError(f"invalid schedule {schedule[:64]!r} ({str(error).lower()}): {expected}") from error
    return math.inf if found is None else found.timestamp()


def checked_schedule(schedule: str) -> str:
    """Return ``schedule`` with single spaces. Raises ``ValueError`` if it is invalid or never due."""
    if next_time_s(schedule, 0) == math.inf:
        raise ValueError(f"invalid schedule {schedule[:64]!r}: it is never due")
    return " ".join(schedule.split())


def periods_of(time_s: int) -> tuple[object, ...]:
    """Return values that identify the hour, day, ISO week, month and year of a Unix time."""
    time = datetime.fromtimestamp(time_s, UTC)
    return time_s // 3600, time.date(), time.isocalendar()[:2], (time.year, time.month), time.year
