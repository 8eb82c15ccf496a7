"""Convert values between the classes of two Gary versions.

Agents and their driver exchange dataclasses, named tuples and enums. A value is converted to the corresponding class of
the other version by copying the fields that both have, by name.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from dataclasses import fields, is_dataclass
from enum import Enum
from typing import Any, Final

Converter = Callable[[Any], Any]

_UNKNOWN: Final = object()
"""A marker for a value that has no equivalent in the other version."""


class Translation:
    """Converts values from one Gary version's classes to another's.

    ``other(class)`` returns the corresponding class, None if there is none, or the class itself if it is not Gary's.
    ``see`` converts objects that are not plain data.

    A value without an equivalent is dropped from its container if ``drops_unknown`` is set, and otherwise raises
    ``LookupError``.
    """

    def __init__(
        self, other: Callable[[type], type | None], *, drops_unknown: bool, see: Converter = lambda it: it
    ) -> None:
        self._other = other
        self._leaves_out = drops_unknown
        self._see = see
        self._converters: dict[type, Converter] = {}

    def __call__(self, value: Any) -> Any:
        converted = self._convert(value)
        if converted is _UNKNOWN:
            raise _no_equivalent(value)
        return converted

    def _convert(self, value: Any) -> Any:
        """Convert ``value`` to the other version's class, or return ``_UNKNOWN`` if it must be dropped."""
        kind = type(value)
        converter = self._converters.get(kind)
        if converter is None:
            converter = self._converters[kind] = self._converter_for(kind)
        converted = converter(value)
        if converted is _UNKNOWN and not self._leaves_out:
            raise _no_equivalent(value)
        return converted

    def _converter_for(self, kind: type) -> Converter:
        """Return the function that converts values of type ``kind`` to the other version."""
        if kind in (tuple, list, set, frozenset, deque):
            return lambda value: kind(converted for converted in map(self._convert, value) if converted is not _UNKNOWN)
        if kind is dict:
            return self._mapping
        other = self._other(kind)
        if other is kind:
            return lambda value: value
        if other is None:
            return lambda value: _UNKNOWN
        if issubclass(kind, Enum):
            return lambda value: getattr(other, value.name, _UNKNOWN)
        known, own = _fields(other), _fields(kind)
        if known is None or own is None:
            return self._see
        names = [name for name in own if name in known]
        return lambda value: other(**self._mapping({name: getattr(value, name) for name in names}))

    def _mapping(self, value: dict[Any, Any]) -> dict[Any, Any]:
        pairs = ((self._convert(key), self._convert(content)) for key, content in value.items())
        return {key: content for key, content in pairs if key is not _UNKNOWN and content is not _UNKNOWN}


def _fields(kind: Any) -> tuple[str, ...] | None:
    """Return the field names of a dataclass or named tuple, or None for any other class."""
    if is_dataclass(kind):
        return tuple(field.name for field in fields(kind) if field.init)
    return getattr(kind, "_fields", None)


def _no_equivalent(value: object) -> LookupError:
    return LookupError(f"the other Gary version has no equivalent of {value!r}")
