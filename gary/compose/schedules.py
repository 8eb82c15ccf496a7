"""Parse the ``schedule`` and ``timezone`` of a job or of backups. The zone's rules come from this machine."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Mapping
from datetime import datetime
from functools import cache
from typing import Any, Final

from gary.compose.errors import Problems
from gary.compose.readers import parsed
from gary.compose.tree import Entry
from gary.spec import TimeZone
from gary.spec.limits import TIME_ZONE
from gary.spec.schedules import UTC_ZONE, checked_schedule

_DAY_S: Final = 24 * 3600
_DAYS: Final = range(1_577_836_800, 4_102_444_800, _DAY_S)
"""The years 2020 to 2099. They are fixed, so that the same file gives the same spec on any day."""


def schedule_fields(entries: Mapping[str, Entry], problems: Problems) -> dict[str, Any]:
    """Return the fields ``schedule`` and ``timezone`` of a ``Service`` or a ``Backup``, as far as they are set."""
    found: dict[str, Any] = {}
    if "schedule" in entries:
        found["schedule"] = problems.read(parsed(checked_schedule), entries["schedule"].value, "")
    if "timezone" in entries:
        found["timezone"] = problems.read(parsed(time_zone), entries["timezone"].value, UTC_ZONE)
        if "schedule" not in entries:
            problems.add(entries["timezone"].place, "has no effect without a schedule", "Add schedule, or remove it")
    return found


@cache
def time_zone(name: str) -> TimeZone:
    """Return the IANA time zone ``name``. Raises ``ValueError`` if this machine does not know it."""
    if name == UTC_ZONE.name:
        return UTC_ZONE
    from zoneinfo import ZoneInfo, ZoneInfoNotFoundError, available_timezones

    invalid = f"invalid time zone {name[:64]!r}: expected a name such as Europe/Berlin"
    if not TIME_ZONE.fullmatch(name) or name == "localtime":  # That would differ between machines.
        raise ValueError(invalid)
    try:
        zone = ZoneInfo(name)
    except (ZoneInfoNotFoundError, ValueError, OSError) as error:
        missing = f"cannot look up time zone {name!r}: this machine has no time zone database; install tzdata"
        raise ValueError(invalid if available_timezones() else missing) from error

    def offset_s(time_s: int) -> int:
        offset = datetime.fromtimestamp(time_s, zone).utcoffset()
        assert offset is not None
        return int(offset.total_seconds())

    offsets = [(0, offset_s(_DAYS[0]))]
    for day_s in _DAYS:
        if offset_s(day_s) != offsets[-1][1]:
            seconds = range(day_s - _DAY_S, day_s + 1)
            change_s = seconds[bisect_left(seconds, True, key=lambda time_s: offset_s(time_s) != offsets[-1][1])]
            offsets.append((change_s, offset_s(change_s)))
    return TimeZone(name, tuple(offsets))
