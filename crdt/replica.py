"""One node's copy (replica) of a replicated key-value document, which merges with other copies by exchanging changes.

A document is a fixed set of maps from string keys (registers) to bytes. One initial change, the skeleton, creates the
maps and is identical on every node, so independently created replicas can merge. No object is created later. Automerge
creates, stores and saves the changes; this module decides which changes reach it.

An incoming change is checked in this order: its container (``chunks``), its contents (``changes``), its place in the
history (``history``), and the caller's ``permit``. Only then is it applied to the Automerge document, so a refused
change has no effect. If Automerge still fails, the document is rebuilt from its previous changes and the batch is
refused. Changes that depend on a refused change wait in a bounded buffer.

Each process start must use a new ``actor`` id. Otherwise a node restored from an old disk would repeat sequence
numbers, which every replica refuses.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass

from crdt.changes import ACTOR_SIZE_BYTES, Change, decode_change
from crdt.chunks import ChangeChunk, Limits, limit_compression, open_change, plain_change
from crdt.document import AutomergeDocument
from crdt.errors import CorruptReplica, LibraryFailed, MalformedChange, WriteRefused
from crdt.history import History, Permit
from crdt.pending_changes import PendingChanges, ReceivedChange
from crdt.snapshots import check_snapshot


@dataclass(frozen=True, slots=True)
class Refusal:
    """A rejected change and the reason. ``hash`` and ``actor`` are empty if it could not be decoded."""

    hash: bytes
    actor: bytes
    reason: str


@dataclass(frozen=True, slots=True)
class Applied:
    """The result of applying a batch of changes to a replica.

    ``changes`` are the newly applied changes in causal order, including buffered ones that this batch unblocked.
    ``waiting`` counts the batch's changes whose dependencies are missing, and ``refused`` lists the rejected ones.
    """

    changes: tuple[bytes, ...] = ()
    waiting: int = 0
    refused: tuple[Refusal, ...] = ()


class Replica:
    """One node's copy of a replicated document: named maps from strings to bytes. All replicas must use the same
    ``maps``.
    """

    __slots__ = ("_actor", "_document", "_history", "_limits", "_maps", "_objects", "_skeleton", "_waiting")

    def __init__(self, actor: bytes, maps: Sequence[str], limits: Limits | None = None) -> None:
        """Create an empty replica that writes as ``actor``, a 24-byte author id that has never been used before."""
        if len(actor) != ACTOR_SIZE_BYTES:
            raise WriteRefused(f"invalid actor id: expected {ACTOR_SIZE_BYTES} bytes, got {len(actor)}")
        self._actor = actor
        self._limits = limits or Limits()
        self._maps = tuple(sorted(set(maps)))
        self._document = AutomergeDocument.skeleton(self._maps)
        (self._skeleton,) = self._document.heads()
        self._objects = self._document.objects(self._maps)
        self._history = History(self._maps, self._skeleton)
        self._waiting = PendingChanges(self._limits)

    @classmethod
    def load(
        cls,
        actor: bytes,
        maps: Sequence[str],
        snapshot: bytes,
        changes: Sequence[bytes] = (),
        limits: Limits | None = None,
        permit: Permit | None = None,
    ) -> Replica:
        """Load a replica from a ``save()`` snapshot (or ``b""``) and later ``changes``. Raises ``CorruptReplica`` if
        invalid.

        Pass ``permit`` to authorize each change of a snapshot from a peer. Without it, all changes are trusted.
        """
        replica = cls(actor, maps, limits)
        judge = permit or _permit_all
        if snapshot:
            replica._restore(snapshot, judge)
        applied = replica.apply(changes, judge)
        if applied.refused:
            raise CorruptReplica(f"cannot apply a stored change: {applied.refused[0].reason}")
        if len(replica._waiting):
            raise CorruptReplica(f"{len(replica._waiting)} stored changes depend on missing changes")
        return replica

    @property
    def actor(self) -> bytes:
        return self._actor

    @property
    def maps(self) -> tuple[str, ...]:
        """The sorted names of the document's top-level maps."""
        return self._maps

    @property
    def limits(self) -> Limits:
        return self._limits

    @property
    def change_count(self) -> int:
        """The number of changes in the history, not counting the initial change that created the maps."""
        return len(self._history)

    @property
    def waiting(self) -> int:
        """The number of buffered changes whose dependencies have not arrived yet."""
        return len(self._waiting)

    @property
    def waiting_dropped(self) -> int:
        """The total number of changes that were dropped from the full buffer while waiting for their dependencies."""
        return self._waiting.dropped

    @property
    def size_bytes(self) -> int:
        """The total size of the current keys and values, not including the history."""
        return self._history.size_bytes

    def get(self, map: str, key: str) -> bytes | None:
        """Return the value of ``key`` in ``map``, or None. After concurrent writes, all replicas agree on it."""
        shown = self._history.shown[map].get(key)
        return None if shown is None else shown[1]

    def items(self, map: str) -> dict[str, bytes]:
        """Return all keys and values of ``map``, sorted by key."""
        return {key: value for key, (_, value) in sorted(self._history.shown[map].items())}

    def stamped(self, map: str) -> Mapping[str, tuple[int, bytes]]:
        """Return a live, unordered view of ``map`` that gives the write counter and the value for each key.

        The counters of one author's writes only increase, and are the same on all replicas.
        """
        return self._history.shown[map]

    def heads(self) -> tuple[bytes, ...]:
        """Return the heads: the sorted hashes of the latest changes. Replicas with equal heads have equal contents."""
        return self._history.heads()

    def contains(self, heads: Iterable[bytes]) -> bool:
        """Whether this replica has all changes with the hashes ``heads``."""
        return all(head in self._history for head in heads)

    def covers(self, heads: Iterable[bytes], change_hash: bytes) -> bool:
        """Whether a replica with the latest changes ``heads`` also has ``change_hash``, as far as the local history
        shows.
        """
        return self._history.covers(heads, change_hash)

    def knew(self, later: tuple[str, str], earlier: tuple[str, str]) -> bool:
        """Whether the author of the current value at ``later`` had seen the current value at ``earlier``.

        Both arguments are ``(map, key)`` pairs that must have a value.
        """
        return self._history.covers([self._history.wrote(*later)], self._history.wrote(*earlier))

    def recent(self, count: int) -> tuple[bytes, ...]:
        """Return the newest ``count`` change hashes and a sample of older ones, from which a peer finds the shared
        history.
        """
        return self._history.recent(count)

    def put(self, writes: Mapping[tuple[str, str], bytes]) -> bytes:
        """Set the ``(map, key)`` entries in one transaction. Return the encoded change, or ``b""`` if no value changes.

        Raises ``WriteRefused`` for a write that other replicas would reject, and ``LibraryFailed`` if Automerge fails.
        In both cases nothing is written.
        """
        changed = {place: value for place, value in sorted(writes.items()) if self._checked_get(*place) != value}
        if not changed:
            return b""
        try:
            values = {(self._objects[name], key): value for (name, key), value in changed.items()}
            raw = limit_compression(self._document.put(self._actor, values), self._limits)
            change = self._decode(open_change(raw, self._limits))
            refusal = self._history.judge(change, _permit_all)
        except (LibraryFailed, MalformedChange) as error:
            self._rebuild()
            if isinstance(error, LibraryFailed):
                raise
            raise WriteRefused(f"cannot write to the document: {error}") from error
        if refusal is not None:
            self._rebuild()
            raise LibraryFailed(f"Automerge created a change that fails validation: {refusal}")
        self._history.integrate(change, raw)
        return raw

    def apply(self, changes: Sequence[bytes], permit: Permit) -> Applied:
        """Validate and apply encoded ``changes``, given in any order. Invalid changes are reported, not raised, and
        have no effect.
        """
        refused: list[Refusal] = []
        ready: list[ReceivedChange] = []
        batch: set[bytes] = set()
        for raw in changes:
            try:
                chunk = open_change(raw, self._limits)
                if chunk.hash in self._history or chunk.hash in batch:
                    continue
                if chunk.hash not in self._waiting:
                    ready.append(ReceivedChange(self._decode(chunk), raw))
                batch.add(chunk.hash)
            except MalformedChange as error:
                refused.append(Refusal(b"", b"", str(error)))
        accepted = self._integrate(ready, permit, refused)
        waiting = sum(change_hash in self._waiting for change_hash in batch)
        return Applied(tuple(arrived.raw for arrived in accepted), waiting, tuple(refused))

    def changes_since(self, heads: Iterable[bytes]) -> list[bytes]:
        """Return the encoded changes that a replica at ``heads`` may be missing, in causal order. Unknown heads are
        ignored.
        """
        return self._history.since(heads)

    def save(self) -> bytes:
        """Return a snapshot of the document and its history in Automerge's compact format, for ``load``."""
        return self._document.save()

    def _checked_get(self, name: str, key: str) -> bytes | None:
        if name not in self._objects:
            raise WriteRefused(f"the document has no map named {name!r}")
        try:
            size = len(key.encode())
        except UnicodeEncodeError as error:
            raise WriteRefused(f"invalid key {key!r}: cannot be encoded as UTF-8") from error
        if not 0 < size <= self._limits.key_size_bytes_max:
            raise WriteRefused(f"invalid key: expected 1 to {self._limits.key_size_bytes_max} bytes, got {size}")
        return self.get(name, key)

    def _decode(self, chunk: ChangeChunk) -> Change:
        return decode_change(chunk, self._limits)

    def _integrate(
        self, ready: Sequence[ReceivedChange], permit: Permit, refused: list[Refusal]
    ) -> list[ReceivedChange]:
        """Apply the valid changes in ``ready`` whose dependencies are present, and return them in the order applied."""
        accepted: list[ReceivedChange] = []
        try:
            for arrived in self._admissible(ready, permit, refused):
                self._history.integrate(arrived.change, arrived.raw)
                accepted.append(arrived)
            if accepted:
                self._document.apply([plain_change(arrived.raw, self._limits) for arrived in accepted], self.heads())
        except LibraryFailed as error:
            self._rebuild(without=accepted)
            refused.extend(Refusal(arrived.change.hash, arrived.change.actor, str(error)) for arrived in accepted)
            return []
        except BaseException:  # The caller's ``permit`` raised in the middle of the batch.
            self._rebuild(without=accepted)
            raise
        return accepted

    def _admissible(
        self, ready: Sequence[ReceivedChange], permit: Permit, refused: list[Refusal]
    ) -> Iterator[ReceivedChange]:
        """Yield the valid changes whose dependencies are present. The caller must apply each one before taking the
        next.
        """
        queue = deque(ready)
        while queue:
            arrived = queue.popleft()
            change = arrived.change
            missing = self._history.missing(change)
            if missing is not None:
                self._waiting.add(arrived, missing)
                continue
            refusal = self._history.judge(change, permit)
            if refusal is not None:
                refused.append(Refusal(change.hash, change.actor, refusal))
                continue
            yield arrived
            queue.extend(self._waiting.release(change.hash))

    def _rebuild(self, without: Sequence[ReceivedChange] = ()) -> None:
        """Rebuild the Automerge document and the history from the stored changes, leaving out the failed batch
        ``without``.
        """
        failed = {arrived.raw for arrived in without}
        self._build_from([raw for raw in self._history.since(()) if raw not in failed], _permit_all)

    def _restore(self, snapshot: bytes, permit: Permit) -> None:
        """Load the changes from ``snapshot`` and validate each one. Raises ``CorruptReplica``.

        The document that Automerge loaded is discarded, because only one built from validated changes is known to
        contain nothing else.
        """
        try:
            check_snapshot(snapshot, self._limits)
            loaded = AutomergeDocument.load(snapshot)
            self._build_from([limit_compression(raw, self._limits) for raw in loaded.changes()], permit)
            heads = loaded.heads()
        except (MalformedChange, LibraryFailed) as error:
            raise CorruptReplica(f"cannot load the document snapshot: {error}") from error
        if heads != self.heads():
            raise CorruptReplica(
                "cannot load the document snapshot: its heads (latest change hashes) do not match its changes"
            )

    def _build_from(self, raws: Iterable[bytes], permit: Permit) -> None:
        """Replace the history and the Automerge document with new ones built from the changes ``raws``, in causal
        order.
        """
        self._history = self._build_history(raws, permit)
        self._document = AutomergeDocument.skeleton(self._maps)
        if len(self._history):
            self._document.apply([plain_change(raw, self._limits) for raw in self._history.since(())], self.heads())

    def _build_history(self, raws: Iterable[bytes], permit: Permit) -> History:
        """Build a history from the changes ``raws``, in causal order, validating each as if it came from a peer."""
        history = History(self._maps, self._skeleton)
        for raw in raws:
            chunk = open_change(raw, self._limits)
            if chunk.hash in history:
                continue
            change = self._decode(chunk)
            refusal = "a dependency is missing" if history.missing(change) else None
            refusal = refusal or history.judge(change, permit)
            if refusal is not None:
                raise MalformedChange(f"a change was rejected: {refusal}")
            history.integrate(change, raw)
        return history


def _permit_all(actor: bytes, map: str, key: str, before: bytes | None, after: bytes) -> str | None:
    return None
