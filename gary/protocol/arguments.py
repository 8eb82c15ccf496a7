"""The types of the arguments of operations, and their validation. ``gary.protocol.operations`` lists the arguments."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping
from typing import Any

from gary.text.host_and_port import split_address

Read = Callable[[object], object]
REQUIRED = object()


class Field:
    """One argument of an operation.

    ``read`` validates a JSON value or query string value and returns the result. It raises ``ValueError`` with a
    description of the expected value, which completes the sentence "NAME must be ...".
    """

    __slots__ = ("default", "name", "read")  # Creating a dataclass would slow the start of every command.

    def __init__(self, name: str, read: Read, default: object = REQUIRED) -> None:
        self.name, self.read, self.default = name, read, default


def read_fields(fields: Iterable[Field], given: Mapping[str, object]) -> tuple[dict[str, Any], list[str]]:
    """Return the value of each valid field, and a description of each problem. None stands for the default."""
    values, problems = {}, []
    for field in fields:
        value = given.get(field.name, field.default)
        if value is REQUIRED:
            problems.append(f"missing required argument {field.name!r}")
        elif field.name not in given or (value is None and field.default is not REQUIRED):
            values[field.name] = field.default
        else:
            try:
                values[field.name] = field.read(value)
            except ValueError as error:
                problems.append(f"{field.name!r} must be {error}")
    return values, problems


def text(length_max: int) -> Read:
    def read(value: object) -> str:
        if not isinstance(value, str) or not 0 < len(value) <= length_max or not value.isprintable():
            raise ValueError(f"a string of 1 to {length_max} printable characters")
        return value

    return read


def lines(length_max: int) -> Read:
    def read(value: object) -> str:
        if not isinstance(value, str) or not 0 < len(value) <= length_max:
            raise ValueError(f"a string of 1 to {length_max} characters")
        return value

    return read


def flag(value: object) -> bool:
    spellings = {"1": True, "true": True, "": True, "0": False, "false": False, True: True, False: False}
    if not isinstance(value, str | bool) or value not in spellings:
        raise ValueError("true or false")
    return spellings[value]


def count(value: object) -> int:
    if isinstance(value, str) and value.isascii() and value.isdigit() and len(value) < 10:
        value = int(value)
    if not isinstance(value, int) or isinstance(value, bool) or not 0 <= value < 1_000_000_000:
        raise ValueError("a non-negative integer of at most 9 digits")
    return value


def seconds(days_max: int = 1) -> Read:
    def read(value: object) -> float:
        if not isinstance(value, int | float) or isinstance(value, bool) or not 0 <= value <= days_max * 86_400:
            days = "one day" if days_max == 1 else f"{days_max} days"
            raise ValueError(f"a number of seconds between 0 and {days_max * 86_400} ({days})")
        return float(value)

    return read


def timestamp(value: object) -> float:
    if isinstance(value, str) and re.fullmatch(r"[0-9]{1,11}(\.[0-9]{1,20})?", value):
        return float(value)
    if not isinstance(value, int | float) or isinstance(value, bool) or not 0 <= value <= 1e11:
        raise ValueError("a Unix time in seconds")
    return float(value)


def mapping(value: object) -> Mapping[str, object]:
    if not isinstance(value, dict):
        raise ValueError("a JSON object")
    return value


def array(value: object) -> list[object]:
    if not isinstance(value, list | tuple):
        raise ValueError("a JSON array")
    return list(value)


def strings(value: object) -> list[object]:
    if not all(isinstance(item, str) for item in array(value)):
        raise ValueError("a JSON array of strings")
    return array(value)


def replica_counts(value: object) -> dict[str, int]:
    if not isinstance(value, dict) or not value:
        raise ValueError("a non-empty JSON object that maps service names to replica counts")
    return {str(text(255)(service)): count(replicas) for service, replicas in value.items()}


def address(value: object) -> str:
    if not isinstance(value, str):
        raise ValueError('a string of the form "HOST:PORT"')
    try:
        split_address(value)
    except ValueError as error:
        raise ValueError(f"a valid address: {error}") from error
    return value
