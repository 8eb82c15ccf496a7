"""Tests the ``Storage`` contract for both implementations, and disk failures for SQLite."""

from __future__ import annotations

import contextlib
import os
import re
import signal
import sqlite3
import subprocess
import sys
import zlib
from collections.abc import Iterator, Sequence
from contextlib import closing
from pathlib import Path

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from gary.core.access.trust.keys import SEED_SIZE_BYTES
from gary.core.access.trust.state import TrustState, found, founding_writes
from gary.core.boot import Boot, boot
from gary.core.io.certificate_requests import CaCreated
from gary.daemon.access.certificates import answer
from gary.model.errors import StorageFailed
from gary.model.formats import FIRST, READS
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
from gary.storage.sqlite import FILE_NAME, SqliteStorage


def _reopen(storage: Storage, directory: Path) -> Storage:
    """Return the storage as the next process would see it. ``directory`` is the location of an SQLite storage."""
    storage.close()
    if isinstance(storage, MemoryStorage):
        storage.crash()
        return storage
    return SqliteStorage(directory)


@contextlib.contextmanager
def _database(directory: Path) -> Iterator[sqlite3.Connection]:
    """Open the database file of a closed storage directly."""
    with contextlib.closing(sqlite3.connect(directory / FILE_NAME)) as connection, connection:
        yield connection


@pytest.fixture(params=["sqlite", "memory"])
def storage(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Storage]:
    storage: Storage = SqliteStorage(tmp_path / "state") if request.param == "sqlite" else MemoryStorage()
    yield storage
    storage.close()


def test_a_new_storage_is_empty_and_has_every_table(storage: Storage) -> None:
    stored = storage.load()
    assert dict(stored.records) == {table: {} for table in Table}
    assert dict(stored.documents) == {}
    assert (stored.set_aside, stored.needed) == ((), FIRST)


def test_what_was_written_is_there_for_the_next_process(storage: Storage, tmp_path: Path) -> None:
    storage.write(
        [PutRecord(Table.NODE, "epoch", b"\x01"), PutRecord(Table.PEER, "b", b"2"), PutRecord(Table.PEER, "a", b"1")]
    )
    storage.write([PutSnapshot("d", b"whole"), AppendChanges("d", (b"x", b"y")), AppendChanges("e", (b"z",))])
    after = _reopen(storage, tmp_path / "state")
    stored = after.load()
    after.close()
    assert stored.records[Table.NODE] == {"epoch": b"\x01"}
    assert list(stored.records[Table.PEER].items()) == [("a", b"1"), ("b", b"2")]
    assert list(stored.documents.items()) == [
        ("d", StoredDocument(b"whole", (b"x", b"y"))),
        ("e", StoredDocument(b"", (b"z",))),
    ]


def test_a_record_is_replaced_and_deleted(storage: Storage) -> None:
    storage.write(
        [PutRecord(Table.NODE, "k", b"old"), PutRecord(Table.NODE, "k", b"new"), PutRecord(Table.PEER, "k", b"p")]
    )
    assert storage.load().records[Table.NODE] == {"k": b"new"}
    storage.write([DeleteRecord(Table.NODE, "k"), DeleteRecord(Table.NODE, "never there")])
    assert storage.load().records[Table.NODE] == {}
    assert storage.load().records[Table.PEER] == {"k": b"p"}


def test_a_snapshot_replaces_the_changes_before_it_and_a_dropped_document_is_gone(storage: Storage) -> None:
    storage.write([AppendChanges("d", (b"1", b"2")), PutSnapshot("d", b"s"), AppendChanges("d", (b"3",))])
    assert storage.load().documents == {"d": StoredDocument(b"s", (b"3",))}
    storage.write([DropDocument("d"), DropDocument("never there"), AppendChanges("e", ())])
    assert storage.load().documents == {}


def test_the_required_format_is_stored(storage: Storage, tmp_path: Path) -> None:
    storage.write([PutRecord(Table.NODE, "k", b"1"), Need(READS)])
    storage = _reopen(storage, tmp_path / "state")
    assert storage.load().needed == READS
    storage.close()


def test_a_version_that_cannot_read_the_format_is_refused_with_a_fix(storage: Storage, tmp_path: Path) -> None:
    storage.write([Need(READS + 1)])
    with pytest.raises(StorageFailed, match=f"in format {READS + 1}, .* up to {READS}; .*install the later version"):
        _reopen(storage, tmp_path / "state").load()


def test_memory_storage_can_be_made_to_fail_and_then_changes_nothing() -> None:
    storage = MemoryStorage()
    storage.write([PutRecord(Table.NODE, "k", b"1")])
    storage.failing = "no space left on the disk"
    with pytest.raises(StorageFailed, match="no space"):
        storage.write([PutRecord(Table.NODE, "k", b"2")])
    storage.failing = None
    assert storage.load().records[Table.NODE] == {"k": b"1"}
    storage.corrupt()
    assert storage.load().set_aside
    assert storage.load().records[Table.NODE] == {}


_KEYS = st.sampled_from(["a", "b", "c"])
_BYTES = st.binary(max_size=8)
_WRITES: st.SearchStrategy[Write] = st.one_of(
    st.builds(PutRecord, st.sampled_from(Table), _KEYS, _BYTES),
    st.builds(DeleteRecord, st.sampled_from(Table), _KEYS),
    st.builds(AppendChanges, _KEYS, st.lists(_BYTES, max_size=3).map(tuple)),
    st.builds(PutSnapshot, _KEYS, _BYTES),
    st.builds(DropDocument, _KEYS),
    st.builds(Need, st.integers(FIRST, READS)),
)


@settings(max_examples=25, deadline=None)
@given(st.lists(st.lists(_WRITES, max_size=4), max_size=6))
def test_both_storages_end_with_the_same_content(
    tmp_path_factory: pytest.TempPathFactory, transactions: Sequence[Sequence[Write]]
) -> None:
    directory = tmp_path_factory.mktemp("state")
    real: Storage = SqliteStorage(directory)
    model = MemoryStorage()
    for transaction in transactions:
        real.write(transaction)
        model.write(transaction)
    assert real.load() == model.load()
    real = _reopen(real, directory)
    assert real.load() == model.load()
    real.close()


def test_the_directory_and_the_file_are_private(tmp_path: Path) -> None:
    directory = tmp_path / "var" / "state"
    storage = SqliteStorage(directory)
    storage.write([PutRecord(Table.NODE, "k", b"v")])
    assert directory.stat().st_mode & 0o777 == 0o700
    assert {file.stat().st_mode & 0o777 for file in directory.iterdir()} == {0o600}
    storage.close()


@pytest.mark.parametrize("content", [(), (FILE_NAME, "notes")])
def test_a_directory_that_is_empty_or_has_gary_s_state_becomes_private(tmp_path: Path, content: Sequence[str]) -> None:
    directory = tmp_path / "state"
    directory.mkdir()
    directory.chmod(0o755)
    for name in content:
        (directory / name).touch()
    SqliteStorage(directory).close()
    assert directory.stat().st_mode & 0o7777 == 0o700


def test_a_directory_that_others_use_is_refused_and_stays_as_it_was(tmp_path: Path) -> None:
    directory = tmp_path / "shared"
    directory.mkdir()
    directory.chmod(0o1777)
    (directory / "somebody else's").touch()
    with pytest.raises(StorageFailed, match=f"{directory}/gary"):
        SqliteStorage(directory)
    assert directory.stat().st_mode & 0o7777 == 0o1777
    assert [entry.name for entry in directory.iterdir()] == ["somebody else's"]
    directory.chmod(0o700)  # The directory is already private, so using it locks out no other user.
    SqliteStorage(directory).close()


def test_a_second_agent_on_the_same_directory_is_refused(tmp_path: Path) -> None:
    first = SqliteStorage(tmp_path)
    with pytest.raises(StorageFailed, match="another agent"):
        SqliteStorage(tmp_path)
    first.write([PutRecord(Table.NODE, "k", b"v")])
    assert first.load().set_aside == ()
    first.close()


@pytest.mark.parametrize("damage", ["garbage", "truncated", "flipped", "foreign"])
def test_an_unreadable_file_is_set_aside_and_reported(tmp_path: Path, damage: str) -> None:
    storage = SqliteStorage(tmp_path)
    storage.write([AppendChanges("d", tuple(bytes([n]) * 500 for n in range(100)))])
    storage.close()
    path = tmp_path / FILE_NAME
    content = path.read_bytes()
    with contextlib.closing(sqlite3.connect(tmp_path / "foreign")) as foreign:
        foreign.execute("PRAGMA journal_mode = WAL")
        foreign.execute("CREATE TABLE record (x)")
    broken = {
        "foreign": (tmp_path / "foreign").read_bytes(),
        "garbage": b"this is no database\n" * 500,
        "truncated": content[: len(content) // 2],
        "flipped": content[:4096] + bytes(255 - byte for byte in content[4096:]),
    }[damage]
    path.write_bytes(broken)
    fresh = SqliteStorage(tmp_path)
    stored = fresh.load()
    assert stored.set_aside == ("gary.sqlite.unreadable-1",)
    assert stored.documents == {}
    assert (tmp_path / stored.set_aside[0]).read_bytes() == broken
    fresh.write([PutRecord(Table.NODE, "k", b"v")])
    fresh.close()
    again = SqliteStorage(tmp_path)
    assert again.load().set_aside == ()
    assert again.load().records[Table.NODE] == {"k": b"v"}
    again.close()


@settings(max_examples=15, deadline=None)
@given(st.binary(max_size=300), st.integers(0, 40_000))
@example(b"\x80", 3700)
@example(b"\x22", 18)
def test_damaged_bytes_on_disk_never_stop_the_storage_from_opening(
    tmp_path_factory: pytest.TempPathFactory, noise: bytes, offset: int
) -> None:
    directory = tmp_path_factory.mktemp("state")
    storage = SqliteStorage(directory)
    storage.write([AppendChanges("d", (b"x" * 9000,)), PutRecord(Table.NODE, "k", b"v")])
    storage.close()
    content = bytearray((directory / FILE_NAME).read_bytes())
    content[offset : offset + len(noise)] = noise
    (directory / FILE_NAME).write_bytes(content)
    reopened = SqliteStorage(directory)
    reopened.load()
    reopened.write([PutSnapshot("d", b"y"), PutRecord(Table.NODE, "k", b"w")])
    reopened.close()


@pytest.mark.parametrize("bit", range(8))
def test_a_document_part_is_set_aside_if_a_bit_of_its_deployment_id_flips(tmp_path: Path, bit: int) -> None:
    storage, first, other = SqliteStorage(tmp_path), "0123456789abcdef" * 2, "f" * 32
    storage.write([PutSnapshot(first, b"s"), AppendChanges(first, (b"c", b"d")), PutSnapshot(other, b"t")])
    intact = storage.load()
    storage.close()
    content, found = (tmp_path / FILE_NAME).read_bytes(), {}
    for match in re.finditer(first.encode(), content):
        broken = bytearray(content)
        broken[match.start()] ^= 1 << bit
        (tmp_path / FILE_NAME).write_bytes(broken)
        storage = SqliteStorage(tmp_path)
        stored = storage.load()
        assert stored.documents == {first: stored.documents[first], other: intact.documents[other]}
        found[stored.documents[first]] = [what.rpartition(" of deployment ")[0] for what in stored.set_aside]
        storage.write([DropDocument(first)])
        storage.close()
        storage = SqliteStorage(tmp_path)
        assert storage.load() == Stored(documents={other: intact.documents[other]})
        storage.close()
    assert found == {
        StoredDocument(b"s", (b"c", b"d")): [],  # It was in the index.
        StoredDocument(b"", (b"c", b"d")): ["a snapshot"],
        StoredDocument(b"s", (b"c",)): ["a change"],
        StoredDocument(b"s", (b"d",)): ["a change"],
    }


@pytest.mark.parametrize(
    ("change", "reported"),
    [
        ("value = x'76616c7564'", "the record k in table trust"),
        ("key = CAST(x'ff' AS TEXT)", "the record \ufffd in table trust"),
    ],
)
def test_a_corrupt_record_counts_as_absent_and_is_reported_once(tmp_path: Path, change: str, reported: str) -> None:
    storage = SqliteStorage(tmp_path)
    storage.write([PutRecord(Table.NODE, "k", b"value"), PutRecord(Table.TRUST, "k", b"value")])
    storage.close()
    with _database(tmp_path) as database:
        database.execute(f"UPDATE record SET {change}, copy = x'00' WHERE kind = 'trust'")
        (damaged,) = database.execute("SELECT value FROM record WHERE kind = 'trust'").fetchall()
    storage = SqliteStorage(tmp_path)
    stored = storage.load()
    assert stored.set_aside == (reported,)
    assert (stored.records[Table.NODE], stored.records[Table.TRUST]) == ({"k": b"value"}, {})
    storage.write([PutRecord(Table.TRUST, "k", b"new")])
    storage.close()
    storage = SqliteStorage(tmp_path)
    assert (storage.load().set_aside, storage.load().records[Table.TRUST]) == ((), {"k": b"new"})
    storage.close()
    with _database(tmp_path) as database:
        assert database.execute("SELECT value FROM damaged").fetchall() == [damaged]


def test_a_record_survives_while_one_of_its_copies_is_intact(tmp_path: Path) -> None:
    storage = SqliteStorage(tmp_path)
    storage.write([PutRecord(Table.TOMBSTONE, "k", b"value")])
    for damaged in ("value", "copy", "value"):
        storage.close()
        with _database(tmp_path) as database:
            database.execute(f"UPDATE record SET {damaged} = x'76616c7564'")
        storage = SqliteStorage(tmp_path)
        assert storage.load() == Stored({**Stored().records, Table.TOMBSTONE: {"k": b"value"}})
    storage.close()


@pytest.mark.parametrize("name", ["node seed", "node epoch", "node cluster", "trust root", "trust tls"])
def test_a_node_starts_whichever_record_is_corrupt(tmp_path: Path, name: str) -> None:
    def started(storage: SqliteStorage) -> Boot:
        stored = storage.load()
        booted, writes = boot(stored, os.urandom)
        if not booted.is_founded:
            seed = os.urandom(SEED_SIZE_BYTES)
            founded = answer(found(seed, booted.node))
            assert isinstance(founded, CaCreated)
            writes += founding_writes(seed, founded, 0.0)
        storage.write(writes)
        TrustState(booted.key, booted.cluster, storage.load().records[Table.TRUST])
        return booted

    storage = SqliteStorage(tmp_path)
    before = started(storage)
    which = tuple(name.split())
    storage.close()
    with _database(tmp_path) as database:
        (value,) = database.execute("SELECT value FROM record WHERE kind = ? AND key = ?", which).fetchone()
        flipped = value[:-1] + bytes([value[-1] ^ 1])
        database.execute("UPDATE record SET value = ?1, copy = ?1 WHERE kind = ?2 AND key = ?3", (flipped, *which))
    storage = SqliteStorage(tmp_path)
    assert len(storage.load().set_aside) == 1
    after = started(storage)
    assert after.is_founded is False
    assert (after.node == before.node) == (name not in ("node seed", "node epoch"))
    storage.close()


def test_a_file_that_a_newer_version_has_touched_is_still_used(tmp_path: Path) -> None:
    storage = SqliteStorage(tmp_path)
    storage.write([PutRecord(Table.NODE, "k", b"v")])
    storage.close()
    record = ("of the future", "k", b"v", b"v", zlib.crc32(b"of the future/kv"))
    with _database(tmp_path) as database:
        database.execute("CREATE TABLE of_the_future (x)")
        database.execute("INSERT INTO record (kind, key, value, copy, checksum) VALUES (?, ?, ?, ?, ?)", record)
        database.execute("PRAGMA user_version = 99")
    older = SqliteStorage(tmp_path)
    assert older.load() == Stored({**Stored().records, Table.NODE: {"k": b"v"}})
    older.write([PutRecord(Table.NODE, "k", b"w")])
    older.close()


def test_a_file_of_a_later_format_is_left_unchanged_whatever_it_contains(tmp_path: Path) -> None:
    storage = SqliteStorage(tmp_path)
    storage.write([PutRecord(Table.NODE, "k", b"v"), Need(READS + 1)])
    storage.close()
    with _database(tmp_path) as database:
        database.execute("DROP TABLE change")
        database.execute("UPDATE record SET value = NULL")
    before = {file.name: file.read_bytes() for file in tmp_path.iterdir()}
    with pytest.raises(StorageFailed, match="later version"):
        SqliteStorage(tmp_path)
    assert {file.name: file.read_bytes() for file in tmp_path.iterdir()} == before


def test_a_directory_that_cannot_be_created_is_reported_with_its_path(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    with pytest.raises(StorageFailed, match="file"):
        SqliteStorage(tmp_path / "file" / "state")


_FULL_DISK = """
import resource, sys
from pathlib import Path
from gary.model.errors import StorageFailed
from gary.storage import AppendChanges, Need, PutRecord, SqliteStorage, Table
storage = SqliteStorage(Path(sys.argv[1]))
storage.write([PutRecord(Table.NODE, "k", b"before"), AppendChanges("d", (b"kept",))])
_, hard = resource.getrlimit(resource.RLIMIT_FSIZE)
resource.setrlimit(resource.RLIMIT_FSIZE, (200_000, hard))
try:
    storage.write([Need(2), PutRecord(Table.NODE, "k", b"after"), AppendChanges("d", (b"x" * 1_000_000,))])
except StorageFailed as error:
    print(error.reason)
before = storage.load()
resource.setrlimit(resource.RLIMIT_FSIZE, (hard, hard))
storage.write([PutRecord(Table.NODE, "again", b"fine")])
print(before.records[Table.NODE], before.documents["d"].changes, before.needed)
"""


def test_a_full_disk_refuses_the_write_and_leaves_everything_as_it_was(tmp_path: Path) -> None:
    ended = subprocess.run(
        [sys.executable, "-c", _FULL_DISK, str(tmp_path)], capture_output=True, text=True, timeout=30, check=False
    )
    reason, content = ended.stdout.splitlines()
    assert ended.returncode == 0
    assert str(tmp_path / FILE_NAME) in reason
    assert content == "{'k': b'before'} (b'kept',) 1"
    storage = SqliteStorage(tmp_path)
    assert storage.load().records[Table.NODE] == {"k": b"before", "again": b"fine"}
    storage.close()


_OPENED_WHEN_FULL = """
import resource, sys
from pathlib import Path
from gary.model.errors import StorageFailed
from gary.storage import PutRecord, SqliteStorage, Table
_, hard = resource.getrlimit(resource.RLIMIT_FSIZE)
resource.setrlimit(resource.RLIMIT_FSIZE, (0, hard))
storage = SqliteStorage(Path(sys.argv[1]))
print(storage.load().records[Table.NODE])
try:
    storage.write([PutRecord(Table.NODE, "early", b"lost")])
except StorageFailed:
    print("refused")
resource.setrlimit(resource.RLIMIT_FSIZE, (hard, hard))
storage.write([PutRecord(Table.NODE, "late", b"fine")])
print(storage.load().records[Table.NODE])
"""


@pytest.mark.long
@pytest.mark.parametrize(
    "before",
    ["", "UPDATE record SET value = x'00'", "ALTER TABLE record DROP COLUMN checked; PRAGMA user_version = 1"],
    ids=["intact", "to be repaired", "to be migrated"],
)
def test_a_file_is_readable_on_a_full_disk_and_writable_once_there_is_space(tmp_path: Path, before: str) -> None:
    with contextlib.closing(SqliteStorage(tmp_path)) as storage:
        storage.write([PutRecord(Table.NODE, "k", b"kept")])
    with contextlib.closing(sqlite3.connect(tmp_path / FILE_NAME)) as connection:
        connection.executescript(before)
    output = subprocess.check_output([sys.executable, "-B", "-c", _OPENED_WHEN_FULL, tmp_path], text=True, timeout=60)
    assert output.splitlines() == ["{'k': b'kept'}", "refused", "{'k': b'kept', 'late': b'fine'}"]


_ENDLESS_WRITER = """
import sys
from pathlib import Path
from gary.storage import AppendChanges, PutRecord, PutSnapshot, SqliteStorage, Table
storage = SqliteStorage(Path(sys.argv[1]))
n = 0
while True:
    n += 1
    document = PutSnapshot("d", b"%d" % n) if n % 7 == 0 else AppendChanges("d", (b"%d" % n,))
    storage.write([PutRecord(Table.NODE, "n", b"%d" % n), document])
    print(n, flush=True)
"""


@pytest.mark.long
@pytest.mark.parametrize("lines", [1, 20, 150])
def test_a_writer_killed_at_any_instant_keeps_every_confirmed_write(tmp_path: Path, lines: int) -> None:
    with subprocess.Popen(
        [sys.executable, "-c", _ENDLESS_WRITER, str(tmp_path)], stdout=subprocess.PIPE, text=True
    ) as writer:
        assert writer.stdout is not None
        for _ in range(lines):
            writer.stdout.readline()
        writer.send_signal(signal.SIGKILL)
        rest = writer.stdout.read().splitlines()
    confirmed = int(rest[-1]) if rest and rest[-1] else lines
    storage = SqliteStorage(tmp_path)
    stored = storage.load()
    storage.close()
    assert stored.set_aside == ()
    n = int(stored.records[Table.NODE]["n"])
    assert n in (confirmed, confirmed + 1)
    snapshot_at = n - n % 7
    expected = StoredDocument(
        b"%d" % snapshot_at if snapshot_at else b"", tuple(b"%d" % m for m in range(snapshot_at + 1, n + 1))
    )
    assert stored.documents["d"] == expected


@pytest.mark.parametrize("deletion", [DeleteRecord(Table.TRUST, "k"), PutSnapshot("d", b"new"), DropDocument("d")])
def test_what_is_deleted_is_in_no_file_while_the_storage_is_open(tmp_path: Path, deletion: Write) -> None:
    value = b"canary " * 2000
    is_record = isinstance(deletion, DeleteRecord)
    with closing(SqliteStorage(tmp_path / "state")) as storage:
        storage.write([PutRecord(Table.TRUST, "k", value) if is_record else AppendChanges("d", (value,))])
        storage.write([deletion])
        assert not any(b"canary" in file.read_bytes() for file in (tmp_path / "state").iterdir())
