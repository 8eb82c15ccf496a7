"""A wrapper around the Automerge library that converts its exceptions and panics to ``LibraryFailed``.

No other module calls Automerge. The binding raises plain ``Exception``, and on some crafted input pyo3's
``PanicException``, a ``BaseException`` that leaves the document locked forever. After ``LibraryFailed``, the caller
discards the document and rebuilds it from its changes. Trying each change on a fork first would cost a millisecond per
thousand changes of history, and changes are validated so strictly beforehand that a failure here is a bug.

The binding has no function that applies raw changes, so this module wraps them in a sync message: ``0x42``, the heads,
an empty list of needed hashes, an empty list of Bloom filters, and the length-prefixed changes.

Source: https://automerge.org/automerge/automerge/sync/ and ``Message::encode`` of automerge-rs.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import TypeVar

from automerge import core

from crdt.changes import SKELETON_ACTOR
from crdt.chunks import unsigned
from crdt.errors import LibraryFailed

T = TypeVar("T")

_SYNC_MESSAGE = b"\x42"
_PANIC = "PanicException"


def guarded(call: Callable[[], T]) -> T:
    """Return the result of ``call``, and convert any exception or panic from Automerge to ``LibraryFailed``."""
    try:
        return call()
    except BaseException as error:
        if isinstance(error, Exception) or type(error).__name__ == _PANIC:
            raise LibraryFailed(f"{type(error).__name__}: {error}") from error
        raise


class AutomergeDocument:
    """A wrapper around an Automerge document. Discard it if a method that modifies it raises ``LibraryFailed``."""

    __slots__ = ("_document",)

    def __init__(self, document: core.Document) -> None:
        self._document = document

    @classmethod
    def skeleton(cls, maps: Sequence[str]) -> AutomergeDocument:
        """Create a document whose only change creates the empty top-level ``maps``. That change is identical on every
        node.
        """

        def create() -> core.Document:
            document = core.Document(SKELETON_ACTOR)
            with document.transaction() as transaction:
                for name in maps:
                    transaction.put_object(core.ROOT, name, core.ObjType.Map)
            return document

        return cls(guarded(create))

    @classmethod
    def load(cls, snapshot: bytes) -> AutomergeDocument:
        return cls(guarded(lambda: core.Document.load(snapshot)))

    def save(self) -> bytes:
        return guarded(self._document.save)

    def heads(self) -> tuple[bytes, ...]:
        return tuple(sorted(guarded(self._document.get_heads)))

    def changes(self) -> list[bytes]:
        """Return all encoded changes of the document, each after the changes that it depends on."""
        return guarded(lambda: [change.bytes for change in self._document.get_changes([])])

    def objects(self, maps: Sequence[str]) -> dict[str, bytes]:
        """Return Automerge's object id for each of the top-level ``maps``, by name."""

        def find() -> dict[str, bytes]:
            found = {name: self._document.get(core.ROOT, name) for name in maps}
            return {name: value[1] for name, value in found.items() if value is not None}

        return guarded(find)

    def apply(self, changes: Sequence[bytes], heads: Sequence[bytes]) -> None:
        """Apply uncompressed ``changes`` in causal order. Raises ``LibraryFailed`` unless the resulting heads are
        ``heads``.
        """
        message = b"".join(
            (
                _SYNC_MESSAGE,
                unsigned(len(heads)),
                *heads,
                unsigned(0),
                unsigned(0),
                unsigned(len(changes)),
                *(unsigned(len(change)) + change for change in changes),
            )
        )

        guarded(lambda: self._document.receive_sync_message(core.SyncState(), core.Message.decode(message)))
        if self.heads() != tuple(sorted(heads)):
            raise LibraryFailed(
                "the Automerge document has unexpected heads (latest change hashes) after applying changes"
            )

    def put(self, actor: bytes, writes: Mapping[tuple[bytes, str], bytes]) -> bytes:
        """Set the keys in ``writes`` in one transaction by ``actor``, and return the encoded change."""

        def write() -> bytes:
            before = self._document.get_heads()
            self._document.set_actor(actor)
            with self._document.transaction() as transaction:
                for (object_id, key), value in writes.items():
                    transaction.put(object_id, key, core.ScalarType.Bytes, value)
            (change,) = self._document.get_changes(before)
            return change.bytes

        return guarded(write)
