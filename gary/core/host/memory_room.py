"""A host's measured memory, and what a replica is expected to take of it. The page cache counts as free. No IO.

A measurement is an estimate. So it ranks hosts, and refuses only a replica that has been measured on another host and
would clearly exhaust this one. Guesses only rank.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, replace
from typing import NamedTuple

from gary.model.identity import NodeId

MIB = 1024 * 1024
HEADROOM_BYTES = 64 * MIB
"""With less than this for the kernel and for the code of its programs, a host is exhausted."""
LOAD_STEP = 1 / 8
"""Hosts whose loads differ by less than this share of their memory rank equally."""
DRIFT_BYTES_MIN = 32 * MIB
EXHAUSTED = "too little free memory for what the replica was using ('gary accept' has --low-memory)"


@dataclass(frozen=True, slots=True)
class MemorySample:
    """One measurement of this host. ``containers``: the bytes that each running container uses, by its ID."""

    total_bytes: int
    available_bytes: int
    free_swap_bytes: int
    containers: Mapping[str, int]


class MemoryNeed(NamedTuple):
    """``expected_bytes``: what a replica will take. ``guessed_bytes``: what it may take beyond that.

    ``must_fit``: it waits rather than exhaust a host, except one of its ``own_hosts``.
    """

    expected_bytes: int = 0
    guessed_bytes: int = 0
    must_fit: bool = False
    own_hosts: Collection[NodeId] = ()

    def must_fit_on(self, node: NodeId) -> bool:
        return self.must_fit and node not in self.own_hosts


NO_NEED = MemoryNeed()


def combined(needs: Iterable[MemoryNeed]) -> MemoryNeed:
    """Return the need of replicas that run together."""
    every = list(needs)
    own = [set(each.own_hosts) for each in every if each.must_fit]
    expected, guessed = sum(each.expected_bytes for each in every), sum(each.guessed_bytes for each in every)
    return MemoryNeed(expected, guessed, bool(own), tuple(sorted(set.intersection(*own))) if own else ())


@dataclass(frozen=True, slots=True)
class MemoryRoom:
    """``free_bytes`` excludes what arriving replicas are expected to take, so it may be negative."""

    total_bytes: int
    free_bytes: int
    guessed_bytes: int = 0
    free_swap_bytes: int = 0

    @property
    def load(self) -> float:
        return 1 - (self.free_bytes - self.guessed_bytes) / max(1, self.total_bytes)

    @property
    def usable_bytes(self) -> int:
        """The most that does not exhaust the host. Swap counts half, because compressed swap takes memory itself."""
        return self.free_bytes + self.free_swap_bytes // 2 - HEADROOM_BYTES

    @property
    def drift_bytes(self) -> int:
        """How far the host's figures may be from these before it publishes new ones."""
        return max(DRIFT_BYTES_MIN, self.free_bytes // 8)

    def is_close_to(self, other: MemoryRoom) -> bool:
        changes = (
            self.total_bytes - other.total_bytes,
            self.free_bytes - other.free_bytes,
            self.usable_bytes - other.usable_bytes,
            self.guessed_bytes - other.guessed_bytes,
        )
        return max(map(abs, changes)) <= self.drift_bytes

    def after(self, need: MemoryNeed) -> MemoryRoom:
        free_bytes, guessed_bytes = self.free_bytes - need.expected_bytes, self.guessed_bytes + need.guessed_bytes
        return replace(self, free_bytes=free_bytes, guessed_bytes=guessed_bytes)


class MemoryRank(NamedTuple):
    """``is_short``: the host would be exhausted, or swap. ``level``: the steps of load above the least loaded host."""

    is_short: bool = False
    level: int = 0


def memory_ranks(rooms: Mapping[NodeId, MemoryRoom | None], need: MemoryNeed) -> dict[NodeId, MemoryRank]:
    """Rank hosts as they would be with ``need``. A host without a measurement ranks with the best."""
    filled = {node: room.after(need) for node, room in rooms.items() if room is not None}
    lowest = min((room.load for room in filled.values()), default=0.0)
    return dict.fromkeys(rooms, MemoryRank()) | {
        node: MemoryRank(room.free_bytes < HEADROOM_BYTES, int((room.load - lowest) / LOAD_STEP))
        for node, room in filled.items()
    }
