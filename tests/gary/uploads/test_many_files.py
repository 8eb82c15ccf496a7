"""Tests that hashing, packing and flushing stay cheap for directory trees with many entries."""

from __future__ import annotations

import hashlib
import io
import os
import time
from pathlib import Path

import pytest

from gary.cli.uploads.tar_archives import packed, survey
from gary.spec.host_data import TREE, UNKNOWN
from gary.system import syscalls
from gary.uploads import archives, content_hashes
from gary.uploads.archives import FLUSHED_SINGLY_MAX, unpack
from gary.uploads.content_hashes import content_hash_of


def filled(directory: Path, count: int) -> Path:
    directory.mkdir()
    for number in range(count):
        (directory / str(number)).touch()
    return directory


@pytest.mark.long
def test_the_size_limit_alone_decides_how_many_entries_a_tree_may_have(tmp_path: Path) -> None:
    data = filled(tmp_path / "data", content_hashes.FREE_ENTRIES + 1)
    assert content_hash_of(data).startswith(TREE)
    assert content_hash_of(data, size_bytes_max=0) == UNKNOWN


def test_a_tree_that_is_not_read_in_time_is_unknown(tmp_path: Path) -> None:
    assert content_hash_of(filled(tmp_path / "data", 1), deadline=time.monotonic() - 1) == UNKNOWN


def test_content_hashes_match_those_of_released_versions(tmp_path: Path) -> None:
    """Released versions hash one line for each file and link, sorted as bytes."""
    lines = [b"link\0-> a/b\0"]
    (tmp_path / "link").symlink_to("a/b")
    for name in ("a/b", "a-b", "a.d/c", "a0", "ab", "ab-c", "caf\udce9"):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text("text")
        lines.append(os.fsencode(f"{name}\0{hashlib.sha256(b'text').hexdigest()}\0"))
    assert content_hash_of(tmp_path) == TREE + hashlib.sha256(b"".join(sorted(lines))).hexdigest()


@pytest.mark.parametrize("count", [3, 10 * FLUSHED_SINGLY_MAX])
def test_a_tree_is_durable_after_a_bounded_number_of_flushes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, count: int
) -> None:
    archive, copy = b"".join(packed(survey(filled(tmp_path / "site", count), 2**30), {})), tmp_path / "copy"
    flushes: list[set[str]] = []
    offsets: list[int] = []
    fsync, syncfs = os.fsync, syscalls.syncfs

    def flush_one(descriptor: int) -> None:
        flushes.append({Path(f"/proc/self/fd/{descriptor}").readlink().name})
        fsync(descriptor)

    def flush_all(descriptor: int) -> None:
        flushes.append({copy.name, *(entry.name for entry in copy.iterdir())})
        syncfs(descriptor)

    monkeypatch.setattr(os, "fsync", flush_one)
    monkeypatch.setattr(archives, "syncfs", flush_all)
    unpack(io.BytesIO(archive), copy, is_written=False, progress=offsets.append)
    assert set().union(*flushes) == {copy.name, *map(str, range(count))}
    assert len(flushes) <= FLUSHED_SINGLY_MAX + 1
    assert offsets == list(range(0, 512 * (count + 1), 512))
