"""The reader for the time zone of a schedule."""

from __future__ import annotations

from itertools import pairwise

from gary.spec import limits
from gary.spec.model import SpecError
from gary.spec.readers import Record, instance_of, integer, list_of, matching
from gary.spec.schedules import TimeZone

_DAY_S = 24 * 3600
_TIME, _OFFSET = integer(0, limits.UNIX_TIME_MAX_S), integer(-_DAY_S, _DAY_S)


def _offset(value: object, path: str) -> tuple[int, int]:
    if not isinstance(value, list | tuple) or len(value) != 2:
        raise SpecError(path, "must be a list of a Unix time and an offset from UTC in seconds")
    return _TIME(value[0], f"{path}[0]"), _OFFSET(value[1], f"{path}[1]")


def _offsets(value: object, path: str) -> tuple[tuple[int, int], ...]:
    offsets = list_of(_offset)(value, path)
    if not offsets or any(later[0] - earlier[0] < 2 * _DAY_S for earlier, later in pairwise(offsets)):
        raise SpecError(path, "must have at least one entry, and the times must increase by at least two days")
    return offsets


TIME_ZONE = instance_of(
    TimeZone,
    Record(
        {"name": matching(limits.TIME_ZONE, "the name of a time zone, such as Europe/Berlin"), "offsets": _offsets},
        required=("name", "offsets"),
    ),
)
