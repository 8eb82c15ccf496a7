"""The agent's SQLite storage: one file that tolerates power loss, corruption, upgrades and downgrades."""

from __future__ import annotations

import contextlib
import os
import sqlite3
import stat
import zlib
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import assert_never

from gary.model.errors import StorageFailed
from gary.model.formats import FIRST, READS
from gary.storage.base import (
    ADVICE,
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
from gary.system.filesystem import flush

# A record's checksum covers the whole record. The checksum of a snapshot or change covers only its deployment id:
# documents have their own checksums, and their reader can recover more from a damaged one.
MIGRATIONS = (
    """
    CREATE TABLE record (kind TEXT, key TEXT, value BLOB, copy BLOB, checksum INTEGER, PRIMARY KEY (kind, key))
        WITHOUT ROWID;
    CREATE TABLE snapshot (deployment TEXT, content BLOB, checksum INTEGER);
    CREATE TABLE change (number INTEGER PRIMARY KEY, deployment TEXT, content BLOB, checksum INTEGER);
    CREATE INDEX change_of_deployment ON change (deployment);
    CREATE TABLE damaged (kind TEXT, key TEXT, value BLOB);
    """,
    # Set by agents that check the required format before they write a record; see ``_GUARD``.
    """
    ALTER TABLE record ADD COLUMN checked INTEGER;
    """,
)
"""Step ``i`` migrates a file from schema version ``i`` to ``i + 1`` when it is opened.

A step must stay compatible with every version that Gary can be downgraded to. Incompatible changes belong in ``_need``.
"""

_NEEDED = ("format", "needed")
"""The kind and key of the record that stores the format from the last ``Need``. They are the same in every schema."""
_GUARD = f"""
    CREATE TRIGGER IF NOT EXISTS guard BEFORE INSERT ON record WHEN NEW.checked IS NULL
    BEGIN SELECT RAISE(ABORT, 'a later version of Gary has written here what this one cannot read; {ADVICE}'); END
"""
"""A trigger that locks out an agent that does not check the format. It exits with this message at its first write.

The message is stored in the database file.
"""

FILE_NAME = "gary.sqlite"
_FILE_SUFFIXES = ("", "-wal", "-shm")
# SQLITE_ERROR while opening: Gary's statements are valid, so the file's tables must be wrong.
# SQLITE_READONLY: the file was just opened for writing, so its own contents must mark it read-only.
_UNREADABLE = frozenset({sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB, sqlite3.SQLITE_ERROR, sqlite3.SQLITE_READONLY})
# SQLITE_IOERR_WRITE is the result of a disk quota or a file size limit.
_DISK_FULL = frozenset({sqlite3.SQLITE_FULL, sqlite3.SQLITE_IOERR_WRITE})


class SqliteStorage:
    """A ``Storage`` in one SQLite file in ``directory`` (created if missing, mode 0700). The file is locked while open.

    Calls may come from any thread but must not overlap. Opening raises ``StorageFailed`` if the directory is unusable
    or another agent is using it. A corrupt file is renamed, never deleted.

    Opening migrates and repairs the file. On a full disk, this is postponed until the first successful write, and
    ``load`` returns the contents as they will be after it.
    """

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._path = directory / FILE_NAME
        self._has_deleted = False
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
                if kind in known:  # A newer version may have stored records of an unknown kind.
                    records[known[kind]][key] = value
            # A flipped bit can turn a blob into text or NULL. The document's reader detects this like other corruption.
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
                self._has_deleted |= _execute(self._connection, write)
        self._is_prepared = True
        if self._has_deleted:
            # Deleted rows may be secrets, and the WAL has earlier versions of their pages. The next write tries again.
            with contextlib.suppress(sqlite3.OperationalError):
                self._connection.execute("PRAGMA wal_checkpoint(TRUNCATE)")
                self._has_deleted = False

    @contextlib.contextmanager
    def _transaction(self, end: str) -> Iterator[None]:
        """Run the block in a transaction, after any postponed migration and repair. Raises ``StorageFailed``."""
        try:
            self._connection.execute("BEGIN IMMEDIATE")
            if not self._is_prepared:
                _prepare(self._connection)
            yield
            self._connection.execute(end)
        except sqlite3.Error as error:
            with contextlib.suppress(sqlite3.Error):  # Some errors have already ended the transaction.
                self._connection.execute("ROLLBACK")
            raise StorageFailed(_explain(self._path, error)) from error

    def copy_to(self, path: Path) -> None:
        """Replace ``path`` with a durable copy of the database. Raises ``StorageFailed``, and then leaves no part."""
        unfinished = path.with_name(f"{path.name}.unfinished")
        try:
            os.close(os.open(unfinished, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600))
            with contextlib.closing(sqlite3.connect(unfinished)) as copy:
                copy.execute("PRAGMA journal_mode = OFF")
                self._connection.backup(copy)
            flush(unfinished)
            unfinished.replace(path)
            flush(path.parent)
        except (OSError, sqlite3.Error) as error:
            unfinished.unlink(missing_ok=True)
            raise StorageFailed(_explain(path, error)) from error

    def close(self) -> None:
        self._connection.close()


def make_private(directory: Path) -> None:
    """Create the state directory if it is missing, and restrict it to the current user (mode 0700).

    Raises ``OSError`` without changing anything if other users have access to it and its contents are not Gary's.
    """
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    if directory.stat().st_mode & (stat.S_IRWXG | stat.S_IRWXO):
        names = [entry.name for entry in directory.iterdir()]
        if names and FILE_NAME not in names:
            reason = "other users have access to this directory and its files, and the agent would lock them out"
            raise OSError(f"{reason}; use a dedicated state directory, such as {directory / 'gary'}")
    directory.chmod(0o700)
    flush(directory.parent)


def _execute(connection: sqlite3.Connection, write: Write) -> bool:
    """Return whether the write has deleted anything."""
    match write:
        case PutRecord(table, key, value):
            _put(connection, table.value, key, value)
        case DeleteRecord(table, key):
            return _delete(connection, "record WHERE kind = ? AND key = ?", table.value, key)
        case AppendChanges(deployment, changes):
            checksum = _checksum("change", deployment)
            connection.executemany(
                "INSERT INTO change (deployment, content, checksum) VALUES (?, ?, ?)",
                [(deployment, change, checksum) for change in changes],
            )
        case PutSnapshot(deployment, snapshot):
            has_deleted = _execute(connection, DropDocument(deployment))
            row = (deployment, snapshot, _checksum("snapshot", deployment))
            connection.execute("INSERT INTO snapshot (deployment, content, checksum) VALUES (?, ?, ?)", row)
            return has_deleted
        case DropDocument(deployment):
            had_changes = _delete(connection, "change WHERE deployment = ?", deployment)
            return _delete(connection, "snapshot WHERE deployment = ?", deployment) or had_changes
        case Need(format):
            _need(connection, format)
        case _:
            assert_never(write)
    return False


def _delete(connection: sqlite3.Connection, rows: str, *values: str) -> bool:
    return connection.execute(f"DELETE FROM {rows}", values).rowcount > 0


def _put(connection: sqlite3.Connection, kind: str, key: str, value: bytes) -> None:
    connection.execute(
        "INSERT INTO record (kind, key, value, checksum, copy, checked) VALUES (?1, ?2, ?3, ?4, ?3, 1) "
        "ON CONFLICT (kind, key) DO UPDATE "
        "SET value = excluded.value, checksum = excluded.checksum, copy = excluded.copy",
        (kind, key, value, _checksum(kind, key, value)),
    )


def _need(connection: sqlite3.Connection, format: int) -> None:
    _put(connection, *_NEEDED, str(format).encode())
    connection.execute(_GUARD)


def _needed(connection: sqlite3.Connection) -> int:
    columns = "CAST(value AS BLOB), CAST(copy AS BLOB), checksum"
    row = connection.execute(f"SELECT {columns} FROM record WHERE kind = ? AND key = ?", _NEEDED).fetchone()
    written = None if row is None else _intact(*_NEEDED, *row)
    return FIRST if written is None else int(written)


def _open(path: Path) -> tuple[sqlite3.Connection, tuple[str, ...], bool]:
    """Open, check, migrate and repair the database. Raises ``sqlite3.Error``.

    Return the connection, descriptions of corrupt data that was moved aside, and whether the disk had space to commit
    the migration and repair.
    """
    os.close(os.open(path, os.O_RDWR | os.O_CREAT, 0o600))
    path.chmod(0o600)
    connection = sqlite3.connect(path, isolation_level=None, check_same_thread=False, timeout=0.0)
    # A flipped bit can make text invalid UTF-8. The checksum then fails too.
    connection.text_factory = lambda text: text.decode(errors="replace")
    try:
        # The lock is held until the process exits, so two agents never share a state directory.
        connection.execute("PRAGMA locking_mode = EXCLUSIVE")
        connection.execute("PRAGMA journal_mode = WAL")
        connection.execute("PRAGMA synchronous = FULL")
        connection.execute("PRAGMA secure_delete = ON")
        connection.execute("PRAGMA journal_size_limit = 4194304")
        connection.execute("PRAGMA cache_size = -256")  # In KiB. The agent reads the file only when it starts.
        # With these settings, a transaction needs no disk space before it commits.
        connection.execute("PRAGMA cache_spill = OFF")
        connection.execute("PRAGMA temp_store = MEMORY")
        (version,) = connection.execute("PRAGMA user_version").fetchone()
        # Check the format first: a file from a newer version may look corrupt to this one.
        if version and (needed := _needed(connection)) > READS:
            raise StorageFailed(f"{path}: {format_too_new_message(needed)}")
        for (verdict,) in connection.execute("PRAGMA quick_check(1)"):
            if verdict != "ok":
                raise _Unreadable(verdict)
        connection.execute("BEGIN IMMEDIATE")
        damaged = _prepare(connection)
        is_prepared = _commit_unless_disk_full(connection)
    except UnicodeDecodeError as error:
        # SQLite's error for a corrupt schema quotes the schema, which may not be valid UTF-8.
        connection.close()
        raise _Unreadable(str(error)) from error
    except BaseException:
        connection.close()
        raise
    return connection, damaged, is_prepared


def _prepare(connection: sqlite3.Connection) -> tuple[str, ...]:
    """Migrate and repair the database in the open transaction. Return descriptions of corrupt data that was moved
    aside.
    """
    (version,) = connection.execute("PRAGMA user_version").fetchone()
    for step in MIGRATIONS[version:]:
        for statement in filter(str.strip, step.split(";")):
            connection.execute(statement)
    # Write even if the version is unchanged, so that a read-only file fails here.
    connection.execute(f"PRAGMA user_version = {max(version, len(MIGRATIONS))}")
    for columns in ("content FROM snapshot", "number, content FROM change", "kind, key, value FROM damaged"):
        connection.execute(f"SELECT {columns} LIMIT 0")
    # A flipped bit in the index would make lookups miss existing rows.
    connection.execute("REINDEX change_of_deployment")
    return _repair_records(connection) + _repair_documents(connection)


def _commit_unless_disk_full(connection: sqlite3.Connection) -> bool:
    try:
        connection.execute("COMMIT")
    except sqlite3.OperationalError as error:
        if error.sqlite_errorcode not in _DISK_FULL:
            raise
        connection.rollback()
        return False
    return True


class _Unreadable(sqlite3.DatabaseError):
    """Raised when SQLite can open the file but its structure is corrupt."""


def _checksum(kind: str, key: str, value: bytes = b"") -> int:
    return zlib.crc32(f"{kind}/{key}".encode() + value)


def _intact(kind: str, key: str, value: bytes | None, copy: bytes | None, checksum: int) -> bytes | None:
    """Return whichever of the record's two stored copies matches the checksum, or None if both are corrupt."""
    copies = (written for written in (value, copy) if written is not None)
    return next((written for written in copies if _checksum(kind, key, written) == checksum), None)


def _repair_records(connection: sqlite3.Connection) -> tuple[str, ...]:
    """Repair each record from its intact copy, and move records without one to the ``damaged`` table.

    Return descriptions of the records that were moved.
    """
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
        # Rewrite all rows: a row with a corrupt key is out of order, so a lookup would not find it.
        connection.execute("DELETE FROM record")
        connection.executemany(
            "REPLACE INTO record (kind, key, value, copy, checksum, checked) VALUES (?, ?, ?, ?, ?, 1)", intact
        )
        connection.executemany("INSERT INTO damaged VALUES (?, ?, ?)", damaged)
    return tuple(describe_record(kind, key) for kind, key, _ in damaged)


def _repair_documents(connection: sqlite3.Connection) -> tuple[str, ...]:
    """Move snapshots and changes whose deployment id fails its checksum to the ``damaged`` table, and describe them."""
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
    # The low byte is the primary result code. The rest is the extended code.
    return isinstance(error, _Unreadable) or (getattr(error, "sqlite_errorcode", 0) & 0xFF) in _UNREADABLE


def _set_aside(path: Path) -> tuple[str, ...]:
    """Rename a corrupt database and its WAL and SHM files to the first free ``.unreadable-N`` name. Return the new
    names.
    """
    number = 1
    while (target := path.with_name(f"{path.name}.unreadable-{number}")).exists():
        number += 1
    names = []
    for suffix in _FILE_SUFFIXES:
        with contextlib.suppress(FileNotFoundError):
            Path(f"{path}{suffix}").rename(f"{target}{suffix}")
            names.append(f"{target.name}{suffix}")
    flush(path.parent)
    return tuple(names)


def _explain(path: Path, error: Exception) -> str:
    code = getattr(error, "sqlite_errorcode", 0) & 0xFF
    if code in (sqlite3.SQLITE_BUSY, sqlite3.SQLITE_LOCKED):
        return f"{path}: another agent is using this state directory"
    if code == sqlite3.SQLITE_FULL:
        return f"{path}: no space left on the disk"
    return f"{path}: {error}"
