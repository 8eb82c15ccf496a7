"""A collection of IP ranges that is quick to search, because each evaluation checks a host's ranges several times."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass
from ipaddress import IPv4Network

_Entry = tuple[int, int, IPv4Network, str | None]
"""A range's first and last address as numbers, the range, and its owner."""


@dataclass(frozen=True, slots=True)
class RangeSet(Collection[IPv4Network]):
    """IP ranges, each of which may have an owner. The ranges of the ``_hidden`` owners are left out."""

    _entries: tuple[_Entry, ...] = ()
    _hidden: frozenset[str] = frozenset()

    @classmethod
    def of(cls, ranges: Iterable[IPv4Network]) -> RangeSet:
        return ranges if isinstance(ranges, RangeSet) else cls.owned((range, None) for range in ranges)

    @classmethod
    def owned(cls, ranges: Iterable[tuple[IPv4Network, str | None]]) -> RangeSet:
        return cls(tuple((*_bounds(range), range, owner) for range, owner in ranges))

    def plus(self, other: RangeSet) -> RangeSet:
        return RangeSet(self._entries + other._entries, self._hidden | other._hidden)

    def without(self, owners: Iterable[str]) -> RangeSet:
        return RangeSet(self._entries, self._hidden.union(owners))

    def overlaps(self, range: IPv4Network) -> bool:
        first, last = _bounds(range)
        return not self._hidden.issuperset([each[3] for each in self._entries if each[0] <= last and first <= each[1]])

    def __iter__(self) -> Iterator[IPv4Network]:
        return (range for _, _, range, owner in self._entries if owner not in self._hidden)

    def __len__(self) -> int:
        return sum(1 for _ in self)

    def __contains__(self, range: object) -> bool:
        return any(range == each for each in self)


def _bounds(range: IPv4Network) -> tuple[int, int]:
    return int(range.network_address), int(range.broadcast_address)
