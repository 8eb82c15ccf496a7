"""A node's persistent state: the storage interface (``base``), its SQLite implementation, and an in-memory one."""

from gary.model.errors import StorageFailed
from gary.storage.base import (
    AppendChanges,
    DeleteRecord,
    DropDocument,
    Need,
    PutRecord,
    PutSnapshot,
    Storage,
    Stored,
    StoredDocument,
    Table,
    Write,
)
from gary.storage.memory import MemoryStorage
from gary.storage.sqlite import FILE_NAME, MIGRATIONS, SqliteStorage, make_private

__all__ = [
    "FILE_NAME",
    "MIGRATIONS",
    "AppendChanges",
    "DeleteRecord",
    "DropDocument",
    "MemoryStorage",
    "Need",
    "PutRecord",
    "PutSnapshot",
    "SqliteStorage",
    "Storage",
    "StorageFailed",
    "Stored",
    "StoredDocument",
    "Table",
    "Write",
    "make_private",
]
