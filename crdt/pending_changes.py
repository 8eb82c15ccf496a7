"""A bounded buffer for changes that arrived before their dependencies. A full buffer drops its oldest changes.

Dropping is safe, because the next comparison with a peer finds the missing changes again.
"""

from __future__ import annotations

from dataclasses import dataclass

from crdt.changes import Change
from crdt.chunks import Limits


@dataclass(frozen=True, slots=True)
class ReceivedChange:
    """A received change, both decoded and as its original bytes."""

    change: Change
    raw: bytes


class PendingChanges:
    """A buffer of changes that cannot be applied yet, each indexed by one of its missing dependencies."""

    __slots__ = ("_by_dependency", "_by_hash", "_limits", "_size_bytes", "dropped")

    def __init__(self, limits: Limits) -> None:
        self._limits = limits
        self._by_hash: dict[bytes, tuple[ReceivedChange, bytes]] = {}
        self._by_dependency: dict[bytes, dict[bytes, None]] = {}
        self._size_bytes = 0
        self.dropped = 0

    def __len__(self) -> int:
        return len(self._by_hash)

    def __contains__(self, change_hash: bytes) -> bool:
        return change_hash in self._by_hash

    def add(self, arrived: ReceivedChange, missing: bytes) -> None:
        """Buffer the change ``arrived`` until its dependency ``missing`` is released. A full buffer drops its oldest
        changes.
        """
        self._by_hash[arrived.change.hash] = (arrived, missing)
        self._by_dependency.setdefault(missing, {})[arrived.change.hash] = None
        self._size_bytes += _size_bytes(arrived)
        while len(self) > self._limits.waiting_max or self._size_bytes > self._limits.waiting_size_bytes_max:
            self._take(next(iter(self._by_hash)))
            self.dropped += 1

    def release(self, dependency: bytes) -> list[ReceivedChange]:
        """Remove and return the changes that were waiting for ``dependency``, in order of arrival."""
        return [self._take(waiting) for waiting in list(self._by_dependency.get(dependency, ()))]

    def _take(self, change_hash: bytes) -> ReceivedChange:
        arrived, missing = self._by_hash.pop(change_hash)
        filed = self._by_dependency[missing]
        del filed[change_hash]
        if not filed:
            del self._by_dependency[missing]
        self._size_bytes -= _size_bytes(arrived)
        return arrived


def _size_bytes(arrived: ReceivedChange) -> int:
    """Estimate the memory that a buffered change uses: its encoded bytes, decoded values and object overhead."""
    return len(arrived.raw) + sum(128 + len(write.key) + len(write.value) for write in arrived.change.writes)
