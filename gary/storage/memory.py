"""An in-memory storage for tests and simulations, with methods that inject disk faults."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Sequence
from typing import assert_never

from gary.model.errors import StorageFailed
from gary.model.formats import FIRST, READS
from gary.storage.base import (
    AppendChanges,
    DeleteRecord,
    DropDocument,
    Need,
    PutRecord,
    PutSnapshot,
    Stored,
    StoredDocument,
    Table,
    Write,
    describe_record,
    format_too_new_message,
)

FILE_NAME = "memory"


class MemoryStorage:
    """An in-memory ``Storage``. Completed writes survive ``crash`` and ``close``.

    While ``failing`` is set, every write fails with that reason. ``writes_count`` counts the successful transactions
    that were not empty.
    """

    def __init__(self) -> None:
        self.failing: str | None = None
        self.writes_count = 0
        self._losses: Counter[str] = Counter()
        self._records: dict[Table, dict[str, bytes]] = {table: {} for table in Table}
        self._documents: dict[str, StoredDocument] = {}
        self._set_aside: tuple[str, ...] = ()
        self._needed = FIRST
        self._closed = False

    def load(self) -> Stored:
        if self._closed:
            raise StorageFailed("the storage is closed")
        if self._needed > READS:
            raise StorageFailed(format_too_new_message(self._needed))
        records = {table: dict(sorted(content.items())) for table, content in self._records.items()}
        return Stored(records, dict(sorted(self._documents.items())), self._set_aside, self._needed)

    def document(self, id: str) -> StoredDocument | None:
        """Return the stored document of the deployment ``id``, or None if there is none."""
        return self._documents.get(id)

    def document_ids(self) -> set[str]:
        """Return the ids of the deployments that have a stored document."""
        return set(self._documents)

    def record(self, table: Table, key: str) -> bytes | None:
        """Return the value of one stored record, or None if there is none."""
        return self._records[table].get(key)

    def losses_count(self, deployment: str) -> int:
        """Return how many injected faults changed the deployment's stored document or its record of removal
        (tombstone).
        """
        return self._losses[deployment]

    def write(self, writes: Sequence[Write]) -> None:
        if self._closed:
            raise StorageFailed("the storage is closed")
        if self.failing is not None:
            raise StorageFailed(self.failing)
        for write in writes:
            self._apply(write)
        self.writes_count += bool(writes)

    def close(self) -> None:
        self._closed = True

    def crash(self) -> None:
        """Simulate a process crash and restart: reopen the storage with all completed writes intact."""
        self._closed = False
        self._set_aside = ()

    def corrupt(self) -> None:
        """Simulate a corrupt database file: the next ``load`` reports the corruption and returns an empty storage."""
        self.wipe()
        self._set_aside = (f"{FILE_NAME}.unreadable-1",)

    def corrupt_documents(self, rng: random.Random) -> int:
        """Flip one random bit in each document's last change, or else its snapshot. Return the number of documents
        changed.
        """
        documents = {}
        for id, stored in sorted(self._documents.items()):
            *changes, last = stored.changes or (stored.snapshot,)
            broken = bytearray(last)
            broken[rng.randrange(len(broken))] ^= 1 << rng.randrange(8)
            documents[id] = (
                StoredDocument(stored.snapshot, (*changes, bytes(broken)))
                if stored.changes
                else StoredDocument(bytes(broken), ())
            )
        self._replace_contents(self._records, documents)
        return len(documents)

    def damage(self, table: Table, key: str) -> None:
        """Simulate the corruption of one record: the next ``load`` reports it and omits it."""
        left = {name: value for name, value in self._records[table].items() if name != key}
        self._replace_contents({**self._records, table: left}, self._documents)
        self._set_aside = (describe_record(table.value, key),)

    def wipe(self) -> None:
        """Simulate replacing the disk with an empty one."""
        self._replace_contents({table: {} for table in Table}, {})
        self._needed = FIRST
        self._closed = False

    def copy(self) -> MemoryStorage:
        """Return a new storage with a copy of the current contents."""
        other = MemoryStorage()
        other.restore(self)
        return other

    def restore(self, copy: MemoryStorage) -> None:
        """Replace all contents with those of ``copy``, as if restoring a backup."""
        self._replace_contents(
            {table: dict(records) for table, records in copy._records.items()}, dict(copy._documents)
        )
        self._needed = copy._needed
        self._closed = False

    def _replace_contents(self, records: dict[Table, dict[str, bytes]], documents: dict[str, StoredDocument]) -> None:
        """Replace all records and documents, and count a loss for each deployment whose stored data changes."""
        old_tombstones, new_tombstones = self._records[Table.TOMBSTONE], records[Table.TOMBSTONE]
        for id in old_tombstones.keys() | self._documents.keys():
            is_unchanged = (self._documents.get(id), old_tombstones.get(id)) == (
                documents.get(id),
                new_tombstones.get(id),
            )
            self._losses[id] += not is_unchanged
        self._records, self._documents = records, documents

    def _apply(self, write: Write) -> None:
        match write:
            case PutRecord(table, key, value):
                self._records[table][key] = value
            case DeleteRecord(table, key):
                self._records[table].pop(key, None)
            case AppendChanges(deployment, changes):
                if changes:
                    before = self._documents.get(deployment, StoredDocument(b"", ()))
                    self._documents[deployment] = StoredDocument(before.snapshot, before.changes + changes)
            case PutSnapshot(deployment, snapshot):
                self._documents[deployment] = StoredDocument(snapshot, ())
            case DropDocument(deployment):
                self._documents.pop(deployment, None)
            case Need(format):
                self._needed = format
            case _:
                assert_never(write)
