"""The change history of a replica and the current values that result from it, computed without Automerge.

A register is one key in one of the document's top-level maps. Every write has an id ``(counter, actor)`` and replaces
the writes that its author had seen. Among the writes that were not replaced, the one with the highest id is the
register's value. This is Automerge's rule for maps, so both give the same values; a test compares them.

``judge`` accepts only changes that a correct replica could have created after their dependencies: with the author's
next sequence number and the next free counter, and replacing only writes that exist. A counter that jumps ahead would
win every later conflict. A reference to a missing write is lost when Automerge saves, which corrupts the saved
document.

Source: Automerge binary document format, section "Operations"; Lamport, "Time, Clocks, and the Ordering of Events in a
Distributed System" (1978).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field

from crdt.changes import SKELETON_ACTOR, Change, OpId

Permit = Callable[[bytes, str, str, bytes | None, bytes], str | None]
"""A write authorization callback: ``permit(actor, map, key, before, after)`` returns a reason to refuse, or None.

``before`` is the value that the author saw when it wrote ``after`` (None if there was none), not this replica's current
value. The arguments are therefore the same on every replica, whatever the order of delivery, and replicas that use the
same pure function accept the same changes.
"""


@dataclass(slots=True)
class Register:
    """All writes to one key of the document. ``live`` holds the ids of the writes that no later write has replaced."""

    writes: dict[OpId, bytes] = field(default_factory=dict)
    live: set[OpId] = field(default_factory=set)


@dataclass(frozen=True, slots=True)
class StoredChange:
    """The metadata and encoded bytes of a change that is in the history."""

    deps: tuple[bytes, ...]
    actor: bytes
    max_op: int
    raw: bytes


class History:
    """The dependency graph of one replica's changes, and the current key-value state that results from them."""

    __slots__ = ("_heads", "_known", "_last", "_maps", "_order", "_registers", "shown", "size_bytes")

    def __init__(self, maps: Sequence[str], skeleton: bytes) -> None:
        """Start a history with the initial change, whose hash is ``skeleton``. Its operation ``i + 1`` created
        ``maps[i]``.
        """
        self._maps = tuple(maps)
        self._known: dict[bytes, StoredChange] = {skeleton: StoredChange((), SKELETON_ACTOR, len(self._maps), b"")}
        self._order: list[bytes] = [skeleton]
        self._heads: tuple[bytes, ...] = (skeleton,)
        self._last: dict[bytes, tuple[int, bytes]] = {}
        self._registers: dict[tuple[int, str], Register] = {}
        self.shown: dict[str, dict[str, tuple[int, bytes]]] = {name: {} for name in self._maps}
        """The counter and value of the winning write, by map name and key."""
        self.size_bytes = 0
        """The total size of the current keys and values."""

    def __len__(self) -> int:
        return len(self._order) - 1

    def __contains__(self, change_hash: bytes) -> bool:
        return change_hash in self._known

    def heads(self) -> tuple[bytes, ...]:
        """Return the heads: the sorted hashes of the changes that no other change depends on."""
        return self._heads

    def recent(self, count: int) -> tuple[bytes, ...]:
        """Return the hashes of the newest ``count`` changes, then of older ones at gaps of 1, 2, 4 and so on; newest
        first.
        """
        newest = self._order[: -count - 1 : -1]
        sparse, place, step = [], len(self._order) - count - 1, 1
        while place >= 0:
            sparse.append(self._order[place])
            place, step = place - step, step * 2
        return (*newest, *sparse)

    def missing(self, change: Change) -> bytes | None:
        """Return the hash of a dependency of ``change`` that is not in the history, or None if all are."""
        return next((dep for dep in change.deps if dep not in self._known), None)

    def covers(self, heads: Iterable[bytes], change_hash: bytes) -> bool:
        """Whether the change ``change_hash`` is one of ``heads`` or an ancestor of one. An unknown head matches only
        itself.
        """
        heads = list(heads)
        if change_hash in heads:
            return True
        target = self._known.get(change_hash)
        if target is None:
            return False
        seen: set[bytes] = set()
        while heads:
            current = heads.pop()
            known = self._known.get(current)
            if current == change_hash:
                return True
            if known is None or current in seen or known.max_op <= target.max_op:
                continue
            seen.add(current)
            heads.extend(known.deps)
        return False

    def wrote(self, map: str, key: str) -> bytes:
        """Return the hash of the change that wrote the current value of ``key`` in ``map``."""
        counter, actor = max(self._registers[self._maps.index(map) + 1, key].live)
        found = (hash for hash, known in self._known.items() if known.actor == actor and known.max_op >= counter)
        return next(found)

    def judge(self, change: Change, permit: Permit) -> str | None:
        """Validate ``change``, whose dependencies must all be present. Return the reason to reject it, or None."""
        if not change.deps:
            return "invalid change: does not depend on the document's initial change"
        seq, last = self._last.get(change.actor, (0, b""))
        if change.seq != seq + 1:
            return f"invalid change: sequence number {change.seq}, expected {seq + 1} from this author"
        if last and not self.covers(change.deps, last):
            return "invalid change: does not depend on its author's previous change"
        if change.start_op != 1 + max(self._known[dep].max_op for dep in change.deps):
            return "invalid change: its operation counter does not continue from its dependencies"
        for write in change.writes:
            if not 1 <= write.object_counter <= len(self._maps):
                return "invalid change: writes to an object that is not one of the document's maps"
            writes = self._writes(write.object_counter, write.key)
            if any(op not in writes or op[0] >= change.start_op for op in write.predecessors):
                return "invalid change: replaces a write that does not exist"
            name = self._maps[write.object_counter - 1]
            before = writes[write.predecessors[-1]] if write.predecessors else None
            refusal = permit(change.actor, name, write.key, before, write.value)
            if refusal is not None:
                return refusal
        return None

    def since(self, heads: Iterable[bytes]) -> list[bytes]:
        """Return the encoded changes that are neither in ``heads`` nor ancestors of them, in the order they were
        applied.
        """
        shared = {head for head in heads if head in self._known}
        shared.add(self._order[0])
        wanted = {head for head in self._heads if head not in shared}
        lacking = []
        for change_hash in reversed(self._order):
            if not wanted:
                break
            known = self._known[change_hash]
            if change_hash in shared:
                shared.update(known.deps)
                wanted.difference_update(known.deps)
            else:
                wanted.remove(change_hash)
                wanted.update(dep for dep in known.deps if dep not in shared)
                lacking.append(known.raw)
        lacking.reverse()
        return lacking

    def integrate(self, change: Change, raw: bytes) -> None:
        """Add ``change``, which ``judge`` has accepted, with its bytes ``raw``, and update the current values."""
        for place, write in enumerate(change.writes):
            register = self._registers.setdefault((write.object_counter, write.key), Register())
            op = change.start_op + place, change.actor
            register.writes[op] = write.value
            register.live.difference_update(write.predecessors)
            register.live.add(op)
            shown, winner = self.shown[self._maps[write.object_counter - 1]], max(register.live)
            before, value = shown.get(write.key), register.writes[winner]
            self.size_bytes += len(value) + (len(write.key.encode()) if before is None else -len(before[1]))
            shown[write.key] = winner[0], value
        self._known[change.hash] = StoredChange(change.deps, change.actor, change.max_op, raw)
        self._order.append(change.hash)
        self._last[change.actor] = (change.seq, change.hash)
        self._heads = tuple(sorted({*self._heads, change.hash}.difference(change.deps)))

    def _writes(self, object_counter: int, key: str) -> dict[OpId, bytes]:
        register = self._registers.get((object_counter, key))
        return register.writes if register else {}
