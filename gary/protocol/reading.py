"""Check a reply from another program against its type, which is a ``TypedDict`` or a dataclass."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import MISSING, dataclass, fields, is_dataclass
from functools import cache
from types import NoneType, UnionType
from typing import Any, Literal, TypeVar, Union, get_args, get_origin, get_type_hints, is_typeddict

from gary.spec import SpecError, limits
from gary.spec.readers import Read, flag, integer, join, list_of, map_of, number, text

T = TypeVar("T")
Decoders = Mapping[object, Callable[[object], object]]
"""For a type, the function that reads its values instead. It raises ``ValueError``."""

_SCALARS: Mapping[object, str] = {
    str: "a string",
    int: "a whole number",
    float: "a number",
    bool: "true or false",
    bytes: "bytes",
    NoneType: "null",
}
_BOUNDED: Mapping[object, Read] = {
    str: text(limits.WORD_MAX),
    int: integer(0, limits.BYTES_MAX),
    float: number(limits.UNIX_TIME_MAX_S),
    bool: flag,
}


def read(kind: type[T], value: object, path: str = "", *, bounded: bool = False, decoders: Decoders | None = None) -> T:
    """Return ``value`` as ``kind``, without the fields that a later version may have added. Raises ``SpecError``.

    A field may be missing if it is ``NotRequired`` or has a default. With ``bounded``, only such a flag may be
    missing, and texts, numbers and lists have the limits of a spec. ``path`` names ``value`` in errors.
    """
    found: T = _Reader(bounded, decoders or {}).read(kind, value, path)
    return found


def read_or_none(kind: type[T], value: object) -> T | None:
    """Like ``read``, but return None for a malformed value."""
    try:
        return read(kind, value)
    except SpecError:
        return None


@dataclass(frozen=True, slots=True)
class _Reader:
    is_bounded: bool
    decoders: Decoders

    def read(self, kind: Any, value: object, path: str) -> Any:
        if kind in self.decoders:
            try:
                return self.decoders[kind](value)
            except ValueError as error:
                raise SpecError(path, str(error)) from error
        if self.is_bounded and kind in _BOUNDED:
            return _BOUNDED[kind](value, path)
        if kind in _SCALARS:
            if not isinstance(value, kind):
                raise SpecError(path, f"must be {_SCALARS[kind]}")
            return value
        if is_typeddict(kind) or is_dataclass(kind):
            return self._record(kind, value, path)
        origin, parts = get_origin(kind), get_args(kind)
        if origin in (list, tuple):
            return origin(self._items(parts[0], value, path))
        if origin is dict:
            entries = self._map(value, path).items()
            return {self.read(str, key, path): self.read(parts[1], entry, join(path, key)) for key, entry in entries}
        if origin in (Union, UnionType):
            return self._member(parts, value, path)
        if origin is Literal and value not in parts:
            raise SpecError(path, f"must be {' or '.join(map(repr, parts))}")
        assert origin is Literal or kind in (Any, object), f"cannot read the type {kind}"
        return value

    def _map(self, value: object, path: str) -> Mapping[str, object]:
        return value if isinstance(value, dict) and not self.is_bounded else map_of(value, path)

    def _items(self, kind: Any, value: object, path: str) -> list[Any] | tuple[Any, ...]:
        if self.is_bounded:
            return list_of(lambda item, place: self.read(kind, item, place))(value, path)
        if not isinstance(value, list):
            raise SpecError(path, "must be a list")
        return [self.read(kind, item, f"{path}[{index}]") for index, item in enumerate(value)]

    def _record(self, kind: Any, value: object, path: str) -> Any:
        entries, found = self._map(value, path), {}
        for name, (part, is_required) in _fields_of(kind).items():
            if name in entries:
                found[name] = self.read(part, entries[name], join(path, name))
            elif is_required or (self.is_bounded and part is not bool):
                raise SpecError(join(path, name), "this required key is missing")
        return kind(**found)

    def _member(self, kinds: tuple[Any, ...], value: object, path: str) -> Any:
        """Read a union. Of its ``TypedDict``s, only those count that know the most of the value's fields."""
        keys = value.keys() if isinstance(value, dict) else set()
        known = {kind: len(keys & _fields_of(kind).keys()) for kind in kinds if is_typeddict(kind)}
        errors = []
        for kind in (kind for kind in kinds if kind not in known or known[kind] == max(known.values())):
            try:
                return self.read(kind, value, path)
            except SpecError as error:
                errors.append(error)
        raise errors[0]


@cache
def _fields_of(kind: Any) -> dict[str, tuple[Any, bool]]:
    """Return the type of each field, and whether it is required."""
    types = get_type_hints(kind)
    if is_typeddict(kind):
        return {name: (part, name in kind.__required_keys__) for name, part in types.items()}
    return {each.name: (types[each.name], each.default is each.default_factory is MISSING) for each in fields(kind)}
