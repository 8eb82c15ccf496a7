"""The storage of a real agent: one SQLite file that survives losses of power, damage, and other versions of Gary."""

from __future__ import annotations

import contextlib
import os
import sqlite3
import stat
import zlib
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import assert_never

from gary.errors import StorageFailed
from gary.formats import FIRST, READS
from gary.storage.base import (
    FIX,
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
    in_words,
    refusal,
)

# The checksum of a record is over all of it, that of a snapshot or a change over the deployment alone: a document has
# checksums of its own, and who reads it can save more of it.
MIGRATIONS = (
    """
    CREATE TABLE record (kind TEXT, key TEXT, value BLOB, copy BLOB, checksum INTEGER, PRIMARY KEY (kind, key))
        WITHOUT ROWID;
    CREATE TABLE snapshot (deployment TEXT, content BLOB, checksum INTEGER);
    CREATE TABLE change (number INTEGER PRIMARY KEY, deployment TEXT, content BLOB, checksum INTEGER);
    CREATE INDEX change_of_deployment ON change (deployment);
    CREATE TABLE damaged (kind TEXT, key TEXT, value BLOB);
    """,
    # Filled in by whoever has looked at what the file needs before it wrote the record. Gary 0.1 does neither.
    """
    ALTER TABLE record ADD COLUMN checked INTEGER;
    """,
)
"""Step ``i`` takes a file from version ``i`` to ``i + 1`` when it is opened. It may add, change and take away what no
Gary minds that may come back to the file. What one of them would mind is for ``_need``."""

_NEEDED = ("format", "needed")
"""The record that has the format of the latest ``Need``, under this name in every version of the file."""
_GUARD = f"""
    CREATE TRIGGER guard BEFORE INSERT ON record WHEN NEW.checked IS NULL
    BEGIN SELECT RAISE(ABORT, 'a later version of Gary has written here what this one cannot read; {FIX}'); END
"""
"""Gary 0.1 writes records first of all when it starts. It ends if it cannot, and says why in these words."""

FILE_NAME = "gary.sqlite"
_COMPANIONS = ("", "-wal", "-shm")
# SQLITE_ERROR while opening: the statements are ours, so it is the file whose tables are not what they should be.
# SQLITE_READONLY: it was opened for writing just before, so it is the file that says so.
_UNREADABLE = frozenset({sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB, sqlite3.SQLITE_ERROR, sqlite3.SQLITE_READONLY})
# SQLITE_IOERR_WRITE: what a quota or a limit on the size of files gives.
_NO_ROOM = frozenset({sqlite3.SQLITE_FULL, sqlite3.SQLITE_IOERR_WRITE})


class SqliteStorage:
    """One SQLite file in ``directory`` (made if missing, mode 0700), locked for as long as it is open.

    Calls must not overlap, but may come from any one thread at a time. Opening raises ``StorageFailed`` when the
    directory cannot be used or another agent has it. A file that is no database any more is set aside, never deleted.

    Opening migrates and repairs the file. On a full disk that is put off until the first write that succeeds; ``load``
    gives what the file will have then.
    """

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._path = directory / FILE_NAME
        try:
            make_private(directory)
            try:
                self._connection, self._set_aside, self._is_prepared = _open(self._path)
            except sqlite3.DatabaseError as error:
                if not _is_unreadable(error):
                    raise
                self._set_aside = _set_aside(self._path)
                self._connection, _, self._is_prepared = _open(self._path)
        except (OSError, sqlite3.Error) as error:
            raise StorageFailed(_explain(self._path, error)) from error

    def load(self) -> Stored:
        records: dict[Table, dict[str, bytes]] = {table: {} for table in Table}
        changes: dict[str, list[bytes]] = {}
        with self._transaction(end="ROLLBACK"):
            known = {table.value: table for table in Table}
            rows = self._connection.execute("SELECT kind, key, CAST(value AS BLOB) FROM record ORDER BY kind, key")
            for kind, key, value in rows:
                if kind in known:  # A newer Gary may have kept records of a kind that this one does not know.
                    records[known[kind]][key] = value
            # A bit can make text or NULL of bytes: whoever reads the document notices, as with other damage.
            content = "CAST(ifnull(content, '') AS BLOB)"
            snapshots = dict(self._connection.execute(f"SELECT deployment, {content} FROM snapshot").fetchall())
            for deployment, change in self._connection.execute(
                f"SELECT deployment, {content} FROM change ORDER BY number"
            ):
                changes.setdefault(deployment, []).append(change)
            needed = _needed(self._connection)
        documents = {
            deployment: StoredDocument(snapshots.get(deployment, b""), tuple(changes.get(deployment, ())))
            for deployment in sorted(snapshots.keys() | changes.keys())
        }
        return Stored(records, documents, self._set_aside, needed)

    def write(self, writes: Sequence[Write]) -> None:
        with self._transaction(end="COMMIT"):
            for write in writes:
                _execute(self._connection, write)
        self._is_prepared = True

    @contextlib.contextmanager
    def _transaction(self, end: str) -> Iterator[None]:
        """Within it the file is migrated and repaired. Raises ``StorageFailed``."""
        try:
            self._connection.execute("BEGIN IMMEDIATE")
            if not self._is_prepared:
                _prepare(self._connection)
            yield
            self._connection.execute(end)
        except sqlite3.Error as error:
            with contextlib.suppress(sqlite3.Error):  # Some failures have ended the transaction already.
                self._connection.execute("ROLLBACK")
            raise StorageFailed(_explain(self._path, error)) from error

    def close(self) -> None:
        self._connection.close()


def make_private(directory: Path) -> None:
    """Make the state directory if it is missing, and close it to everybody else.

    Raises ``OSError``, and has changed nothing, when others may use it and what is in it is not Gary's.
    """
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    if directory.stat().st_mode & (stat.S_IRWXG | stat.S_IRWXO):
        names = [entry.name for entry in directory.iterdir()]
        if names and FILE_NAME not in names:
            reason = "others may use it and what is in it, and the agent would lock them out"
            raise OSError(f"{reason}; give it a directory of its own, such as {directory / 'gary'}")
    directory.chmod(0o700)
    _sync_directory(directory.parent)


def _execute(connection: sqlite3.Connection, write: Write) -> None:
    match write:
        case PutRecord(table, key, value):
            _put(connection, table.value, key, value)
        case DeleteRecord(table, key):
            connection.execute("DELETE FROM record WHERE kind = ? AND key = ?", (table.value, key))
        case AppendChanges(deployment, changes):
            checksum = _checksum("change", deployment)
            connection.executemany(
                "INSERT INTO change (deployment, content, checksum) VALUES (?, ?, ?)",
                [(deployment, change, checksum) for change in changes],
            )
        case PutSnapshot(deployment, snapshot):
            _execute(connection, DropDocument(deployment))
            row = (deployment, snapshot, _checksum("snapshot", deployment))
            connection.execute("INSERT INTO snapshot (deployment, content, checksum) VALUES (?, ?, ?)", row)
        case DropDocument(deployment):
            connection.execute("DELETE FROM change WHERE deployment = ?", (deployment,))
            connection.execute("DELETE FROM snapshot WHERE deployment = ?", (deployment,))
        case Need(format):
            _need(connection, format)
        case _:
            assert_never(write)


def _put(connection: sqlite3.Connection, kind: str, key: str, value: bytes) -> None:
    connection.execute(
        "INSERT INTO record (kind, key, value, checksum, copy, checked) VALUES (?1, ?2, ?3, ?4, ?3, 1) "
        "ON CONFLICT (kind, key) DO UPDATE "
        "SET value = excluded.value, checksum = excluded.checksum, copy = excluded.copy",
        (kind, key, value, _checksum(kind, key, value)),
    )


def _need(connection: sqlite3.Connection, format: int) -> None:
    """Change in the file what those would mind who do not read ``format``, and back what those would who may return."""
    _put(connection, *_NEEDED, str(format).encode())
    connection.execute("DROP TRIGGER IF EXISTS guard")
    if format > FIRST:
        connection.execute(_GUARD)


def _needed(connection: sqlite3.Connection) -> int:
    columns = "CAST(value AS BLOB), CAST(copy AS BLOB), checksum"
    row = connection.execute(f"SELECT {columns} FROM record WHERE kind = ? AND key = ?", _NEEDED).fetchone()
    written = None if row is None else _intact(*_NEEDED, *row)
    return FIRST if written is None else int(written)


def _open(path: Path) -> tuple[sqlite3.Connection, tuple[str, ...], bool]:
    """A connection, what in the file was set aside in words, and whether the disk had room for ``_prepare``.

    Raises ``sqlite3.Error``.
    """
    os.close(os.open(path, os.O_RDWR | os.O_CREAT, 0o600))
    path.chmod(0o600)
    connection = sqlite3.connect(path, isolation_level=None, check_same_thread=False, timeout=0.0)
    # Where a bit has changed, what was text may be none; then it has another checksum, too.
    connection.text_factory = lambda text: text.decode(errors="replace")
    try:
        # The lock lives as long as the process, so that two agents never share one state directory.
        connection.execute("PRAGMA locking_mode = EXCLUSIVE")
        connection.execute("PRAGMA journal_mode = WAL")
        connection.execute("PRAGMA synchronous = FULL")
        connection.execute("PRAGMA journal_size_limit = 4194304")
        # A transaction needs no room on any disk before it is committed.
        connection.execute("PRAGMA cache_spill = OFF")
        connection.execute("PRAGMA temp_store = MEMORY")
        (version,) = connection.execute("PRAGMA user_version").fetchone()
        # First of all: what a later Gary has made of the file may look broken to this one.
        if version and (needed := _needed(connection)) > READS:
            raise StorageFailed(f"{path}: {refusal(needed)}")
        for (verdict,) in connection.execute("PRAGMA quick_check(1)"):
            if verdict != "ok":
                raise _Unreadable(verdict)
        connection.execute("BEGIN IMMEDIATE")
        damaged = _prepare(connection)
        is_prepared = _commit_if_there_is_room(connection)
    except UnicodeDecodeError as error:
        # What SQLite says of a schema that is broken quotes it, and Python cannot read that.
        connection.close()
        raise _Unreadable(str(error)) from error
    except BaseException:
        connection.close()
        raise
    return connection, damaged, is_prepared


def _prepare(connection: sqlite3.Connection) -> tuple[str, ...]:
    """Give the file the schema of this version and repair it, in the open transaction. Returns what was set aside."""
    (version,) = connection.execute("PRAGMA user_version").fetchone()
    for step in MIGRATIONS[version:]:
        for statement in filter(str.strip, step.split(";")):
            connection.execute(statement)
    # Also where nothing is new: a file that cannot be written has to show it here.
    connection.execute(f"PRAGMA user_version = {max(version, len(MIGRATIONS))}")
    for columns in ("content FROM snapshot", "number, content FROM change", "kind, key, value FROM damaged"):
        connection.execute(f"SELECT {columns} LIMIT 0")
    # Where a bit has changed in it, a search would miss what is there.
    connection.execute("REINDEX change_of_deployment")
    return _look_after_records(connection) + _look_after_documents(connection)


def _commit_if_there_is_room(connection: sqlite3.Connection) -> bool:
    try:
        connection.execute("COMMIT")
    except sqlite3.OperationalError as error:
        if error.sqlite_errorcode not in _NO_ROOM:
            raise
        connection.rollback()
        return False
    return True


class _Unreadable(sqlite3.DatabaseError):
    """SQLite opened the file, and found its structure broken."""


def _checksum(kind: str, key: str, value: bytes = b"") -> int:
    return zlib.crc32(f"{kind}/{key}".encode() + value)


def _intact(kind: str, key: str, value: bytes | None, copy: bytes | None, checksum: int) -> bytes | None:
    """What was written, if one of both copies still is that."""
    copies = (written for written in (value, copy) if written is not None)
    return next((written for written in copies if _checksum(kind, key, written) == checksum), None)


def _look_after_records(connection: sqlite3.Connection) -> tuple[str, ...]:
    """Both copies of a record become the one that is what was written. If neither is, it goes where nobody reads it."""
    columns = "kind, key, CAST(value AS BLOB), CAST(copy AS BLOB), checksum"
    rows = connection.execute(f"SELECT {columns} FROM record").fetchall()
    intact, damaged = [], []
    for kind, key, value, copy, checksum in rows:
        written = _intact(kind, key, value, copy, checksum)
        if written is None:
            damaged.append((kind, key, value))
        else:
            intact.append((kind, key, written, written, checksum))
    if intact != rows:
        # All of them, because one whose key has changed stands where no search finds it.
        connection.execute("DELETE FROM record")
        connection.executemany(
            "REPLACE INTO record (kind, key, value, copy, checksum, checked) VALUES (?, ?, ?, ?, ?, 1)", intact
        )
        connection.executemany("INSERT INTO damaged VALUES (?, ?, ?)", damaged)
    return tuple(in_words(kind, key) for kind, key, _ in damaged)


def _look_after_documents(connection: sqlite3.Connection) -> tuple[str, ...]:
    """A part that was written for another deployment than it says goes where nobody reads it."""
    aside = []
    for kind in ("snapshot", "change"):
        rows = connection.execute(f"SELECT rowid, deployment, checksum FROM {kind}").fetchall()
        for number, deployment, checksum in rows:
            if _checksum(kind, deployment) != checksum:
                aside.append(f"a {kind} of deployment {deployment!s:.8}")
                part = f"FROM {kind} WHERE rowid = ?"
                connection.execute(f"INSERT INTO damaged SELECT '{kind}', deployment, content {part}", (number,))
                connection.execute(f"DELETE {part}", (number,))
    return tuple(aside)


def _is_unreadable(error: sqlite3.Error) -> bool:
    # The lower byte is the primary code; the rest says which part of the file it was.
    return isinstance(error, _Unreadable) or (getattr(error, "sqlite_errorcode", 0) & 0xFF) in _UNREADABLE


def _set_aside(path: Path) -> tuple[str, ...]:
    """Rename the file and its companions to the first free name; returns the new names."""
    number = 1
    while (target := path.with_name(f"{path.name}.unreadable-{number}")).exists():
        number += 1
    names = []
    for suffix in _COMPANIONS:
        with contextlib.suppress(FileNotFoundError):
            Path(f"{path}{suffix}").rename(f"{target}{suffix}")
            names.append(f"{target.name}{suffix}")
    _sync_directory(path.parent)
    return tuple(names)


def _sync_directory(directory: Path) -> None:
    """A new or renamed entry is durable only when its directory is."""
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def _explain(path: Path, error: Exception) -> str:
    code = getattr(error, "sqlite_errorcode", 0) & 0xFF
    if code in (sqlite3.SQLITE_BUSY, sqlite3.SQLITE_LOCKED):
        return f"{path}: another agent is using this state directory"
    if code == sqlite3.SQLITE_FULL:
        return f"{path}: no space left on the disk"
    return f"{path}: {error}"
