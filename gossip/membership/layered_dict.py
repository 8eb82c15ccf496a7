"""A copy-on-write dict that stores only its differences from a shared base dict.

In a simulation, thousands of nodes in one process start with the same tables and change little. Each keeps its own
changes and looks up all other keys in one read-only dict. Without a base, it costs as much as a plain dict.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import chain, filterfalse
from typing import Generic, TypeVar

K = TypeVar("K")
V = TypeVar("V")

_OWN_SHARE = 2
"""The base is copied once the differences exceed its size divided by this, because two lookups no longer pay off."""

_SPARSE = 4
"""A dict is rebuilt once it has shrunk by this factor, because Python dicts never release memory on their own."""


class Layered(Generic[K, V]):
    """A copy-on-write mapping on top of a shared, read-only dict. Keys keep insertion order, and values cannot be None.

    ``changes`` counts the writes and removals.
    """

    def __init__(self, base: dict[K, V] | None = None) -> None:
        """Start with the contents of ``base``, which is shared and must not change afterwards."""
        self._base: dict[K, V] = {} if base is None else base
        self._own: dict[K, V] = {}
        self._own_max = 0
        # Keys of the base that were removed. If such a key is added again, it is ordered as a new key.
        self._removed: set[K] = set()
        self._size = len(self._base)
        self.changes = 0

    def __len__(self) -> int:
        return self._size

    def __contains__(self, key: K) -> bool:
        return key in self._own or (key in self._base and key not in self._removed)

    def __getitem__(self, key: K) -> V:
        value = self.get(key)
        if value is None:
            raise KeyError(key)
        return value

    def get(self, key: K) -> V | None:
        """Return the value of ``key``, or None if the key is missing."""
        value = self._own.get(key) if self._own else None
        if value is None and self._base and not (self._removed and key in self._removed):
            value = self._base.get(key)
        return value

    def __setitem__(self, key: K, value: V) -> None:
        self.changes += 1
        if key in self._own:
            self._own[key] = value
            return
        self._size += key not in self._base or key in self._removed
        self._own[key] = value
        self._copy_base_if_diverged()

    def pop(self, key: K) -> V | None:
        """Remove ``key`` and return its value, or None if the key is missing."""
        value = self.get(key)
        if value is not None:
            self._size -= 1
            self.changes += 1
            self._own_max = max(self._own_max, len(self._own))
            self._own.pop(key, None)
            if key in self._base:
                self._removed.add(key)
                self._copy_base_if_diverged()
            if self._own_max > _SPARSE * len(self._own):
                self._own, self._own_max = dict(self._own), len(self._own)
        return value

    def __iter__(self) -> Iterator[K]:
        base, gone = self._base, self._removed
        if not base:
            return iter(self._own)
        return chain(filterfalse(gone.__contains__, base), [key for key in self._own if key not in base or key in gone])

    def values(self) -> Iterator[V]:
        """Iterate over the values in insertion order."""
        return iter(self._merged().values())

    def items(self) -> Iterator[tuple[K, V]]:
        """Iterate over the key-value pairs in insertion order."""
        return iter(self._merged().items())

    @property
    def base(self) -> dict[K, V]:
        """The shared dict, or an empty one. Do not modify it."""
        return self._base

    def differences(self, other: dict[K, V]) -> dict[K, V | None]:
        """Return the entries that ``other`` lacks, and None for the keys that only it has. Fast for the ``base``."""
        entries = self._own if other is self._base else self._merged()
        gone = self._removed if other is self._base else other
        changed = {key: value for key, value in entries.items() if other.get(key) != value}
        return {key: None for key in gone if key not in entries} | changed

    def _merged(self) -> dict[K, V]:
        if not self._base:
            return self._own
        merged = self._base.copy()
        for key in self._removed:
            del merged[key]
        merged.update(self._own)
        return merged

    def as_base(self) -> dict[K, V]:
        """Return all entries as one dict for other instances to use as a base. Do not modify this one afterwards."""
        if self._base:
            self._own = self._merged()
            self._own_max = len(self._own)
            self._base, self._removed = {}, set()
        return self._own

    def _copy_base_if_diverged(self) -> None:
        if self._base and _OWN_SHARE * (len(self._own) + len(self._removed)) > len(self._base):
            self.as_base()
