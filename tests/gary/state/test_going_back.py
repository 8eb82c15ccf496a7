"""Tests of downgrades: each release's own storage code opens a state directory that this version has used."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path
from types import ModuleType
from typing import Any

import pytest

from gary.model.formats import FIRST, READS
from gary.storage.base import AppendChanges, DeleteRecord, Need, PutRecord, PutSnapshot, Stored, StoredDocument, Table
from gary.storage.sqlite import SqliteStorage
from simulations.releases.archive import releases
from simulations.releases.release import Release, release_of

STARTED = [PutRecord(Table.NODE, "epoch", b"2")]
"""The first write of an agent after it starts."""


@pytest.fixture(params=releases())
def release(request: pytest.FixtureRequest) -> Release:
    return release_of(request.param)


@pytest.fixture
def old_module(release: Release) -> ModuleType:
    module: ModuleType = release.module("gary.storage")
    return module


def content(stored: Any) -> object:
    """Return the loaded data in a form that can be compared between versions."""
    records = {table.value: dict(of_table) for table, of_table in stored.records.items()}
    documents = {id: (document.snapshot, document.changes) for id, document in stored.documents.items()}
    return records, documents, stored.set_aside


def load_and_write(directory: Path, *writes: Any, by: Any = SqliteStorage) -> Any:
    """Open the storage as one agent run would, apply ``writes``, and return the data that was loaded before them."""
    with closing(by(directory)) as storage:
        stored = storage.load()
        storage.write(writes)
    return stored


def test_both_versions_use_one_directory_in_turn(tmp_path: Path, release: Release, old_module: ModuleType) -> None:
    old_storage = old_module.SqliteStorage
    load_and_write(
        tmp_path,
        old_module.PutRecord(old_module.Table.NODE, "epoch", b"1"),
        old_module.AppendChanges("d", (b"1",)),
        by=old_storage,
    )
    assert (
        load_and_write(tmp_path, *STARTED, AppendChanges("d", (b"2",)), Need(READS), Need(release.reads)).needed
        == FIRST
    )
    found = load_and_write(
        tmp_path,
        old_module.PutRecord(old_module.Table.NODE, "epoch", b"3"),
        old_module.PutRecord(old_module.Table.PEER, "a", b"new"),
        old_module.PutSnapshot("d", b"12"),
        by=old_storage,
    )
    assert content(found) == content(
        Stored({**Stored().records, Table.NODE: {"epoch": b"2"}}, {"d": StoredDocument(b"", (b"1", b"2"))})
    )
    last = load_and_write(tmp_path, DeleteRecord(Table.PEER, "a"), PutSnapshot("d", b""))
    records = {**Stored().records, Table.NODE: {"epoch": b"3"}, Table.PEER: {"a": b"new"}}
    assert last == Stored(records, {"d": StoredDocument(b"12", ())}, needed=release.reads)
