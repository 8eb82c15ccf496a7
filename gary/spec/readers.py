"""Validators for values decoded from msgpack or JSON.

Each takes a value and its key path, and may raise ``SpecError``.
"""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from enum import StrEnum
from typing import Any, TypeVar

from gary.spec import limits
from gary.spec.model import SpecError

T = TypeVar("T")
E = TypeVar("E", bound=StrEnum)
Read = Callable[[object, str], Any]


@dataclass(frozen=True, slots=True)
class Record:
    """A validator for a map with known keys.

    ``keys`` has a reader for each key, and ``required`` keys must be present.
    """

    keys: Mapping[str, Read]
    required: tuple[str, ...] = ()

    def __call__(self, value: object, path: str) -> dict[str, Any]:
        read, refused = self.sift(map_of(value, path), path)
        for error in refused.values():
            raise error
        return read

    def sift(self, entries: Mapping[str, object], path: str) -> tuple[dict[str, Any], dict[str, SpecError]]:
        """Read each entry of a map. Return the valid values, and an error for each unknown, invalid or missing key."""
        read, refused = {}, {}
        for key, entry in entries.items():
            try:
                if key not in self.keys:
                    raise SpecError(join(path, key), "unknown key; it may need a newer version of Gary")
                read[key] = self.keys[key](entry, join(path, key))
            except SpecError as error:
                refused[key] = error
        for key in self.required:
            if key not in entries:
                refused[key] = SpecError(join(path, key), "this required key is missing")
        return read, refused


def join(path: str, key: object) -> str:
    """Append ``key`` to the dotted key ``path``, for use in error messages."""
    # A key can have any length, so messages show only its beginning.
    name = str(key)[:64]
    return f"{path}.{name}" if path else name


def map_of(value: object, path: str) -> dict[str, object]:
    """Check that ``value`` is a map with string keys and not too many entries, and return it."""
    if not isinstance(value, dict):
        raise SpecError(path, "must be a map")
    if len(value) > limits.ITEMS_MAX:
        raise SpecError(path, f"too many entries: {len(value)}, the limit is {limits.ITEMS_MAX}")
    for key in value:
        if not isinstance(key, str):
            raise SpecError(path, "all keys must be strings")
    return value


def anything(value: object, path: str, depth_max: int = limits.DEPTH_MAX) -> object:
    """Check that ``value`` is valid JSON data within the depth limit.

    Used for entries that this version does not know.
    """
    if not depth_max:
        raise SpecError(path, f"the value is nested more than {limits.DEPTH_MAX} levels deep")
    if isinstance(value, dict):
        return {key: anything(entry, join(path, key), depth_max - 1) for key, entry in map_of(value, path).items()}
    if isinstance(value, list):
        return [anything(entry, f"{path}[{index}]", depth_max - 1) for index, entry in enumerate(value)]
    if not isinstance(value, (str, int, float, type(None))) or (isinstance(value, float) and not math.isfinite(value)):
        raise SpecError(path, "the value cannot be represented in JSON")
    return value


def list_of(item: Read) -> Callable[[object, str], tuple[Any, ...]]:
    """Return a reader for a list that validates each entry with ``item``."""

    def read(value: object, path: str) -> tuple[Any, ...]:
        if not isinstance(value, (list, tuple)):
            raise SpecError(path, "must be a list")
        if len(value) > limits.ITEMS_MAX:
            raise SpecError(path, f"too many entries: {len(value)}, the limit is {limits.ITEMS_MAX}")
        return tuple(item(entry, f"{path}[{index}]") for index, entry in enumerate(value))

    return read


def set_of(item: Read) -> Callable[[object, str], tuple[Any, ...]]:
    """Return a reader for an unordered list. It sorts the entries and removes duplicates."""
    read_list = list_of(item)

    def read(value: object, path: str) -> tuple[Any, ...]:
        return tuple(sorted(set(read_list(value, path)), key=repr))

    return read


def text(length_max: int, *, empty: bool = True) -> Callable[[object, str], str]:
    """Return a reader for a string of at most ``length_max`` characters that is valid Unicode and has no NUL."""

    def read(value: object, path: str) -> str:
        if not isinstance(value, str):
            raise SpecError(path, "must be a string")
        if not value and not empty:
            raise SpecError(path, "must not be empty")
        if len(value) > length_max:
            raise SpecError(path, f"the string is too long: {len(value)} characters, the limit is {length_max}")
        if "\0" in value:
            raise SpecError(path, "contains a NUL character")
        try:
            value.encode()
        except UnicodeEncodeError as error:
            raise SpecError(path, "is not valid Unicode") from error
        return value

    return read


def matching(pattern: re.Pattern[str], rule: str) -> Callable[[object, str], str]:
    """Return a reader for a string that fully matches ``pattern``.

    ``rule`` describes the pattern in the error message.
    """
    read_text = text(limits.WORD_MAX)

    def read(value: object, path: str) -> str:
        text = read_text(value, path)
        if not pattern.fullmatch(text):
            raise SpecError(path, f"must be {rule}")
        return text

    return read


def integer(low: int, high: int) -> Callable[[object, str], int]:
    """Return a reader for an integer from ``low`` to ``high``. It rejects booleans."""

    def read(value: object, path: str) -> int:
        if not isinstance(value, int) or isinstance(value, bool):
            raise SpecError(path, "must be a whole number")
        if not low <= value <= high:
            raise SpecError(path, f"must be between {low} and {high}")
        return value

    return read


def number(high: float) -> Callable[[object, str], float]:
    """Return a reader for an integer or float from 0 to ``high``."""

    def read(value: object, path: str) -> float:
        if not isinstance(value, (int, float)) or isinstance(value, bool):
            raise SpecError(path, "must be a number")
        if not (0 <= value <= high) or not math.isfinite(value):
            raise SpecError(path, f"must be between 0 and {high:g}")
        # Adding 0.0 turns -0.0 into 0.0, so that equal values are encoded as equal bytes.
        return float(value) + 0.0

    return read


def flag(value: object, path: str) -> bool:
    """Check that ``value`` is a boolean, and return it."""
    if not isinstance(value, bool):
        raise SpecError(path, "must be true or false")
    return value


def one_of(enumeration: type[E]) -> Callable[[object, str], E]:
    """Return a reader that converts a string to the member of ``enumeration`` with that value."""

    def read(value: object, path: str) -> E:
        names = [str(member) for member in enumeration]
        if not isinstance(value, str) or value not in names:
            raise SpecError(path, f"must be one of {', '.join(names)}")
        return enumeration(value)

    return read


def word_of(words: tuple[str, ...]) -> Callable[[object, str], str]:
    """Return a reader that accepts only the strings in ``words``."""

    def read(value: object, path: str) -> str:
        if not isinstance(value, str) or value not in words:
            raise SpecError(path, f"must be one of {', '.join(words)}")
        return value

    return read


def pairs(name: Read, text: Read) -> Callable[[object, str], tuple[tuple[str, str], ...]]:
    """Return a reader that converts a map to sorted pairs, validating keys with ``name`` and values with ``text``."""

    def read(value: object, path: str) -> tuple[tuple[str, str], ...]:
        entries = map_of(value, path)
        return tuple(sorted((name(key, path), text(entry, join(path, key))) for key, entry in entries.items()))

    return read


def instance_of(type_: Callable[..., T], record: Record) -> Callable[[object, str], T]:
    """Return a reader that validates a map with ``record`` and passes its fields to the constructor ``type_``."""

    def read(value: object, path: str) -> T:
        return type_(**record(value, path))

    return read
