"""What a node keeps on its disk, and the one way to write it.

A ``Storage`` holds small records in named tables and, for each deployment of which this node is a member, a document:
a snapshot with the changes appended since. ``write`` is one atomic and durable transaction: when it returns, all of it
survives a loss of power; when it raises ``StorageFailed``, none of it happened. There is no other state between.

The next Gary that opens it may be a later one or, after an upgrade was taken back, an earlier one. ``Need`` keeps out
who cannot read enough; ``docs/extending/storage.md`` says how all others get along.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Protocol

from gary.formats import FIRST, READS

FIX = "nothing was changed: install the later version again"


class Table(StrEnum):
    """Where a record belongs. ``NODE``: identity, epoch, cluster; ``TRUST``: the node's standing in its cluster;
    ``DEPLOYMENT``: its small facts about one deployment.
    """

    NODE = "node"
    PEER = "peer"
    TOMBSTONE = "tombstone"
    DEPLOYMENT = "deployment"
    TRUST = "trust"


@dataclass(frozen=True, slots=True)
class PutRecord:
    table: Table
    key: str
    value: bytes


@dataclass(frozen=True, slots=True)
class DeleteRecord:
    """Deleting a record that is not there changes nothing."""

    table: Table
    key: str


@dataclass(frozen=True, slots=True)
class AppendChanges:
    deployment: str
    changes: tuple[bytes, ...]


@dataclass(frozen=True, slots=True)
class PutSnapshot:
    """Replaces the snapshot and every change appended so far."""

    deployment: str
    snapshot: bytes


@dataclass(frozen=True, slots=True)
class DropDocument:
    deployment: str


@dataclass(frozen=True, slots=True)
class Need:
    """From the next start on, only a Gary that reads ``format`` may use this storage. The latest word counts, so less
    can be needed again.
    """

    format: int


Write = PutRecord | DeleteRecord | AppendChanges | PutSnapshot | DropDocument | Need


@dataclass(frozen=True, slots=True)
class StoredDocument:
    """``snapshot`` is empty when only changes were ever appended; ``changes`` are in the order of their appending."""

    snapshot: bytes
    changes: tuple[bytes, ...]


@dataclass(frozen=True, slots=True)
class Stored:
    """All that was durable, sorted by key. Every table is present. ``needed``: the format of the latest ``Need``.

    ``set_aside``: what could not be read and was kept under another name, in words: the whole file, and then the
    storage began anew, or single records and parts of documents, which count as absent.
    """

    records: Mapping[Table, Mapping[str, bytes]] = field(default_factory=lambda: {table: {} for table in Table})
    documents: Mapping[str, StoredDocument] = field(default_factory=dict)
    set_aside: tuple[str, ...] = ()
    needed: int = FIRST


class Storage(Protocol):
    """Opening one that needs more than this Gary reads, or at the latest loading it, raises ``StorageFailed``, and all
    is as it was.
    """

    def load(self) -> Stored:
        """Everything that is durable now. Raises ``StorageFailed`` when the disk cannot be read."""

    def write(self, writes: Sequence[Write]) -> None:
        """All of ``writes``, in order, durable, or ``StorageFailed`` and none of them."""

    def close(self) -> None:
        """Let go of files. Closing twice is fine."""


def refusal(needed: int) -> str:
    """Why this Gary does not open what needs that format."""
    return f"a later version of Gary has written here in format {needed}, and this one reads up to {READS}; {FIX}"


def in_words(kind: str, key: str) -> str:
    """A record that was set aside, as ``Stored.set_aside`` names it."""
    return f"the record {key} of {kind}"
