"""The interface of a node's persistent storage, and the write operations that it accepts.

A ``Storage`` holds small records in named tables. For each deployment of which this node is a member, it also holds a
document: a snapshot and the changes appended since. ``write`` is one atomic, durable transaction. If it returns, all of
it survives a power loss. If it raises ``StorageFailed``, none of it was applied.

The storage may next be opened by a newer Gary version or, after a downgrade, by an older one. ``Need`` locks out
versions that are too old. ``docs/extending/storage.md`` explains how all other versions stay compatible.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Protocol

from gary.model.formats import FIRST, READS

ADVICE = "nothing was changed: install the later version again"


class Table(StrEnum):
    """The table that a stored record belongs to.

    ``NODE`` has the node's identity, boot epoch and cluster. ``TRUST`` has its trust state in the cluster.
    ``DEPLOYMENT`` has small per-deployment records.
    """

    NODE = "node"
    PEER = "peer"
    TOMBSTONE = "tombstone"
    DEPLOYMENT = "deployment"
    TRUST = "trust"


@dataclass(frozen=True, slots=True)
class PutRecord:
    """A write operation that creates or replaces a record."""

    table: Table
    key: str
    value: bytes


@dataclass(frozen=True, slots=True)
class DeleteRecord:
    """A write operation that deletes a record. It does nothing if the record does not exist."""

    table: Table
    key: str


@dataclass(frozen=True, slots=True)
class AppendChanges:
    """A write operation that appends changes to a deployment's document."""

    deployment: str
    changes: tuple[bytes, ...]


@dataclass(frozen=True, slots=True)
class PutSnapshot:
    """A write operation that replaces a deployment's stored snapshot and discards all changes appended so far."""

    deployment: str
    snapshot: bytes


@dataclass(frozen=True, slots=True)
class DropDocument:
    """A write operation that deletes a deployment's snapshot and changes."""

    deployment: str


@dataclass(frozen=True, slots=True)
class Need:
    """A write operation that sets the minimum format version that Gary must support to open this storage.

    It takes effect at the next start. The last value written applies, so the requirement can be lowered again.
    """

    format: int


Write = PutRecord | DeleteRecord | AppendChanges | PutSnapshot | DropDocument | Need


@dataclass(frozen=True, slots=True)
class StoredDocument:
    """A deployment's stored state: a snapshot, which may be empty, and the changes appended since, in order."""

    snapshot: bytes
    changes: tuple[bytes, ...]


@dataclass(frozen=True, slots=True)
class Stored:
    """The complete contents of a storage, sorted by key. Every table is present.

    ``needed`` is the format from the last ``Need``. ``set_aside`` describes corrupt data that was moved aside. This is
    either the whole file, in which case the storage started empty, or single records and document parts, which count as
    absent.
    """

    records: Mapping[Table, Mapping[str, bytes]] = field(default_factory=lambda: {table: {} for table in Table})
    documents: Mapping[str, StoredDocument] = field(default_factory=dict)
    set_aside: tuple[str, ...] = ()
    needed: int = FIRST

    @property
    def has_earlier_format(self) -> bool:
        return self.needed < READS and (bool(self.documents) or any(self.records.values()))


class Storage(Protocol):
    """The interface of a node's persistent storage.

    If the data needs a newer format than this version can read, opening or loading raises ``StorageFailed`` and changes
    nothing.
    """

    def load(self) -> Stored:
        """Return all stored records and documents. Raises ``StorageFailed`` if the disk cannot be read."""

    def write(self, writes: Sequence[Write]) -> None:
        """Apply ``writes`` in order as one durable transaction. Raises ``StorageFailed`` if none were applied."""

    def close(self) -> None:
        """Release the storage's files. Closing twice is harmless."""


def format_too_new_message(needed: int) -> str:
    """Return the error message for a storage that needs the format ``needed``, which is too new for this version."""
    return (
        f"a newer version of Gary wrote this state in format {needed}, and this version reads up to {READS}; {ADVICE}"
    )


def describe_record(kind: str, key: str) -> str:
    """Describe a corrupt record for the list in ``Stored.set_aside``."""
    return f"the record {key} in table {kind}"
