"""An upgrade can be taken back: what each release itself does with a directory that this Gary has used."""

from __future__ import annotations

import sqlite3
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path
from types import ModuleType
from typing import Any

import pytest

from gary.formats import FIRST, READS
from gary.storage.base import AppendChanges, DeleteRecord, Need, PutRecord, PutSnapshot, Stored, StoredDocument, Table
from gary.storage.sqlite import FILE_NAME, SqliteStorage
from simulations.releases.archive import releases
from simulations.releases.release import Release, format_of, release_of

STARTED = [PutRecord(Table.NODE, "epoch", b"2")]
"""An agent's first write."""


@pytest.fixture(params=releases())
def release(request: pytest.FixtureRequest) -> Release:
    return release_of(request.param)


@pytest.fixture
def former(release: Release) -> ModuleType:
    module: ModuleType = release.module("gary.storage")
    return module


def content(stored: Any) -> object:
    """What a storage of either version has loaded."""
    records = {table.value: dict(of_table) for table, of_table in stored.records.items()}
    documents = {id: (document.snapshot, document.changes) for id, document in stored.documents.items()}
    return records, documents, stored.set_aside


def used(directory: Path, *writes: Any, by: Any = SqliteStorage) -> Any:
    """What one life of an agent finds, which then writes ``writes``."""
    with closing(by(directory)) as storage:
        stored = storage.load()
        storage.write(writes)
    return stored


def rows(directory: Path) -> Sequence[object]:
    """All that is in the file."""
    with closing(sqlite3.connect(directory / FILE_NAME)) as database:
        tables = ("record", "snapshot", "change", "damaged", "sqlite_schema")
        return [database.execute(f"SELECT * FROM {table}").fetchall() for table in tables]


def test_both_versions_use_one_directory_in_turn(tmp_path: Path, release: Release, former: ModuleType) -> None:
    then = former.SqliteStorage
    used(tmp_path, former.PutRecord(former.Table.NODE, "epoch", b"1"), former.AppendChanges("d", (b"1",)), by=then)
    assert used(tmp_path, *STARTED, AppendChanges("d", (b"2",)), Need(READS), Need(release.reads)).needed == FIRST
    found = used(
        tmp_path,
        former.PutRecord(former.Table.NODE, "epoch", b"3"),
        former.PutRecord(former.Table.PEER, "a", b"new"),
        former.PutSnapshot("d", b"12"),
        by=then,
    )
    assert content(found) == content(
        Stored({**Stored().records, Table.NODE: {"epoch": b"2"}}, {"d": StoredDocument(b"", (b"1", b"2"))})
    )
    last = used(tmp_path, DeleteRecord(Table.PEER, "a"), PutSnapshot("d", b""))
    records = {**Stored().records, Table.NODE: {"epoch": b"3"}, Table.PEER: {"a": b"new"}}
    assert last == Stored(records, {"d": StoredDocument(b"12", ())}, needed=release.reads)


@pytest.mark.parametrize("release", [one for one in releases() if format_of(one) < READS], indirect=True)
@pytest.mark.parametrize("damage", ["", "UPDATE record SET copy = NULL"])
def test_a_release_is_refused_in_plain_words_where_more_is_needed(
    tmp_path: Path, release: Release, former: ModuleType, damage: str
) -> None:
    """Also if it would have to mend something first."""
    used(tmp_path, *STARTED, PutRecord(Table.TRUST, "root", b"r"), AppendChanges("d", (b"1",)), Need(READS))
    with closing(sqlite3.connect(tmp_path / FILE_NAME)) as database:
        database.execute(damage)
        database.commit()
    before = rows(tmp_path)
    with pytest.raises(
        release.module("gary.errors").StorageFailed, match="nothing was changed: install the later version again"
    ):
        used(tmp_path, former.PutRecord(former.Table.NODE, "epoch", b"3"), by=former.SqliteStorage)
    assert rows(tmp_path) == before
    assert [file.name for file in tmp_path.iterdir()] == [FILE_NAME]
    stored = used(tmp_path, Need(release.reads))
    assert (stored.needed, stored.set_aside, stored.records[Table.TRUST]) == (READS, (), {"root": b"r"})
    used(tmp_path, former.PutRecord(former.Table.NODE, "epoch", b"3"), by=former.SqliteStorage)
    assert used(tmp_path).records[Table.NODE] == {"epoch": b"3"}
