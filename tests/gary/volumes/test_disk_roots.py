"""Imports, exports and copies of a path that is the mount point of a data disk."""

from __future__ import annotations

import asyncio
import itertools
import os
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from gary.core.io.snapshot_requests import DiscardLiveData, ReserveSpace
from gary.volumes.base import FoundData
from tests.gary.volumes.hosts import Host, path_mount, shell, small_disk, write
from tests.gary.volumes.replication.live import exporting, importing, live_path, removing_images
from tests.gary.volumes.replication.stores import STORE
from tests.gary.volumes.replication.test_live_data import Killed, bind

pytestmark = pytest.mark.long


@pytest.fixture
def disk(source: Host, tmp_path: Path) -> Iterator[Path]:
    with removing_images(tmp_path), small_disk(source.files / "disk", 20) as root:
        source.mounts = (bind(root),)
        yield root


def own_in(directory: Path) -> list[Path]:
    return list(directory.glob(".gary-*"))


def files_in(directory: Path) -> dict[str, str]:
    return {path.name: path.read_text() for path in directory.iterdir() if path.is_file()}


async def test_a_data_disk_is_replicated_and_gets_the_newer_data_back(source: Host, disk: Path) -> None:
    write(disk / "file", "first")
    await source.ask(ReserveSpace(STORE, source.owner, (mount := path_mount(disk),)))
    await source.ask(importing(source, mount))
    (aside,) = own_in(disk)
    assert (files_in(disk), files_in(aside)) == ({}, {"file": "first"})

    shell(await live_path(source, mount), "printf second > file; chown 70:71 .; chmod 750 .")
    for request in (importing(source, mount), exporting(source, mount), exporting(source, mount)):
        await source.ask(request)
    root = await asyncio.to_thread(disk.stat)
    assert (files_in(disk), root.st_uid, root.st_mode & 0o777) == ({"file": "second"}, 70, 0o750)
    assert own_in(disk) == [aside]

    await source.ask(importing(source, mount))
    live = await live_path(source, mount)
    assert (files_in(live), own_in(live)) == ({"file": "second"}, [])


async def test_a_copy_replaces_only_an_earlier_copy_on_a_data_disk(source: Host, disk: Path) -> None:
    found, theirs = FoundData(path_mount(disk)), write(disk / "theirs", "kept")
    assert "already has data" in await source.refusal(source.preparing(found))
    theirs.unlink()
    for text in ("first", "again"):
        await source.stage(text, found)
        await source.switch()
        assert files_in(disk) == {"file": text}


@pytest.mark.parametrize("interrupted", ["import", "export"])
async def test_a_kill_between_two_entries_loses_none(
    source: Host, disk: Path, monkeypatch: pytest.MonkeyPatch, interrupted: str
) -> None:
    mount, rename = path_mount(disk), os.rename
    for step in itertools.count():
        expected = {write(disk / name, str(step)).name: str(step) for name in "ab"}
        if interrupted == "export":
            await source.ask(importing(source, mount))
        left = iter(range(step))

        def dying(old: str, new: str, left: Iterator[int] = left, **directories: Any) -> None:
            if next(left, None) is None:
                raise Killed
            rename(old, new, **directories)

        with monkeypatch.context() as patch:
            patch.setattr(os, "rename", dying)
            try:
                await source.ask(exporting(source, mount) if interrupted == "export" else importing(source, mount))
                break
            except Killed:
                await source.restart()
        if interrupted == "export":
            await source.ask(exporting(source, mount))
            assert files_in(disk) == expected
        await source.ask(importing(source, mount))
        assert (files_in(await live_path(source, mount)), files_in(disk)) == (expected, {})
        await source.ask(DiscardLiveData(STORE))
    assert step > 4
