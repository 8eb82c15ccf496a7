"""Turn the strings that followed a promise's reason, each recognized by its value, into named fields. No IO."""

from __future__ import annotations

from typing import Any, Final

_FIXED_FIELDS: Final = 8
_FLAGS: Final = {
    "anonymous-data": "has_anonymous_data",
    "reserved": "is_reserved",
    "stopped": "is_stopped",
    "unwritten": "is_unwritten",
}


def marks_to_fields(key: str, fields: list[Any]) -> list[Any]:
    details: dict[str, Any] = {}
    for mark in fields[_FIXED_FIELDS:]:
        match mark.partition(":"):
            case ["exposed", _, ports]:
                details["exposed"] = ports.split(",")
            case ["old-run", _, run]:
                details["old_run"] = run
            case ["wiring", _, wiring]:
                details["wiring"] = wiring
            case _:
                details[_FLAGS[mark]] = True
    return [*fields[:_FIXED_FIELDS], details]
