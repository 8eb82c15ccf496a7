"""After the agent and the real restic are killed at any step, the next backup or restore simply works."""

from __future__ import annotations

import asyncio
import json
import random
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from itertools import count
from pathlib import Path

import pytest

from gary.backups.lock_owners import LockOwners
from gary.backups.restic import Restic
from gary.backups.unfinished_repository import DirectoryFiles, clear_for_init
from gary.core.io.backup_requests import (
    Access,
    CheckRepository,
    EndJob,
    ForgetSnapshots,
    ListSnapshots,
    Reading,
    RestoreData,
    SaveManifest,
)
from tests.gary.backups import test_restic
from tests.gary.backups.test_restic import PATH, S3_SECRET, access, opened, saving, serving, sshd_with_banner
from tests.gary.volumes.hosts import VOLUME, Host, described, write
from tests.gary.volumes.killing import NAME_CHANGES, RENAMES, is_killed_at

here, version = test_restic.here, test_restic.version
KEY = f"keys/{'a' * 64}"


def files_in(directory: Path) -> list[str]:
    return sorted(str(path.relative_to(directory)) for path in directory.rglob("*") if path.is_file())


@pytest.mark.parametrize(
    "other",
    ["config", "notes.txt", f"data/ab/{'ab' * 32}", f"snapshots/{'b' * 64}", f"keys/{'c' * 64}", "lost+found/#12"],
)
async def test_a_key_is_deleted_only_if_gary_has_made_it_and_it_is_alone(tmp_path: Path, other: str) -> None:
    write(tmp_path / KEY, json.dumps({"hostname": "gary-0123abcd"}))
    write(tmp_path / "config-tmp-123", "")
    write(tmp_path / other, json.dumps({"hostname": "laptop"}))
    before = files_in(tmp_path)
    assert not await clear_for_init(DirectoryFiles(tmp_path))
    assert files_in(tmp_path) == before
    (tmp_path / other).unlink()
    assert await clear_for_init(DirectoryFiles(tmp_path))
    assert files_in(tmp_path) == ["config-tmp-123"]


@pytest.mark.soak
async def test_a_repository_is_created_after_a_kill_at_any_step(here: Host) -> None:
    for step in count():
        used = replace(access(here.files / str(step)), job=str(step))
        was_killed = await is_killed_at(step, here, ListSnapshots(used, True), calls=("fsync", *RENAMES))
        assert await here.ask(ListSnapshots(used, True)) == ()
        assert len(list(here.files.glob(f"{step}/keys/{'?' * 64}"))) == 1
        await here.ask(SaveManifest(used, ("gary",), b"{}"))
        if not was_killed:
            break
    assert step > 5


@contextmanager
def stored_by(backend: str, directory: Path) -> Iterator[tuple[Access, Path]]:
    """Yield the access to a repository, and where its files are."""
    if backend == "directory":
        yield access(directory / "repository"), directory / "repository"
    elif backend == "sftp":
        with sshd_with_banner(directory) as used:
            yield used, directory / "repository"
    else:
        (directory / "bucket").mkdir()
        options = ("--auth-key", "tester,not-so-secret", "--dir-cache-time", "0s")
        with serving(directory, "s3", *options) as port:
            yield access(f"s3:http://127.0.0.1:{port}/bucket/a+b/shop", S3_SECRET), directory / "bucket/a+b/shop"


@pytest.mark.soak
@pytest.mark.parametrize("backend", ["directory", "sftp", "s3"])
async def test_a_key_without_a_config_is_replaced_unless_it_has_backups(here: Host, backend: str) -> None:
    with stored_by(backend, here.files) as (used, repository):
        await here.ask(ListSnapshots(used, True))
        (left,) = repository.glob("keys/*")
        (repository / "config").unlink()
        await here.ask(ListSnapshots(used, True))
        (key,) = repository.glob("keys/*")
        assert key != left
        await here.ask(SaveManifest(used, ("gary",), b"{}"))
        (repository / "config").unlink()
        await here.io.answer(ListSnapshots(used, True))
        assert key.exists()


@pytest.mark.parametrize(
    "steps", [pytest.param([1], marks=pytest.mark.long), pytest.param(range(100), marks=pytest.mark.soak)]
)
async def test_no_lock_is_waited_for_after_a_kill_at_any_step_of_a_backup_and_its_retention(
    here: Host, steps: list[int]
) -> None:
    file, repository = here.create_volume(VOLUME.name) / "file", here.files / "repository"
    file.write_bytes(random.Random(1).randbytes(100_000))
    request = await saving(here, used := await opened(here), Reading.LIVE)
    old = (await here.ask(request)).snapshot
    shutil.copytree(repository, here.files / "before")
    file.write_bytes(random.Random(2).randbytes(100_000))
    for step in steps:
        await here.ask(EndJob(used.job))
        shutil.rmtree(repository)
        shutil.copytree(here.files / "before", repository)
        if not await is_killed_at(step, here, request, ForgetSnapshots(used, (old,)), calls=NAME_CHANGES):
            assert step > 10
            break
        async with asyncio.timeout(120):  # A lock would last for 30 minutes.
            earlier = tuple(snapshot.id for snapshot in await here.ask(ListSnapshots(used)))
            assert not list(repository.glob(f"locks/{'?' * 64}"))
            await here.ask(request)
            await here.ask(ForgetSnapshots(used, earlier))
        assert await here.ask(CheckRepository(used)) == ""


@pytest.mark.soak
async def test_the_lock_of_a_running_backup_of_the_same_host_stays(here: Host, tmp_path: Path) -> None:
    used, may_end = await opened(here), asyncio.Event()
    (tmp_path / "work").mkdir()
    owners = LockOwners(here.config.state_dir / "restic-locks", used.repository.address)
    restic = Restic(used.repository, tmp_path / "work", here.files / "repository", owners)

    async def slowly(sink: asyncio.StreamWriter) -> None:
        sink.write(bytes(1_000_000))
        await sink.drain()
        assert "the repository is locked" in await here.refusal(ForgetSnapshots(used, ("0" * 64,)))
        may_end.set()

    await restic.save_stream("/db.dump", "shop", ("gary",), slowly)
    assert may_end.is_set()
    assert owners.ended() == []


@pytest.mark.soak
async def test_a_restore_continues_after_a_kill_at_any_step(here: Host) -> None:
    volume = here.create_volume(VOLUME.name)
    write(volume / "folder" / "file", "saved")
    (volume / "link").symlink_to("folder")
    before, request = described(volume), await saving(here, await opened(here), Reading.LIVE)
    sources = {VOLUME: ((await here.ask(request)).snapshot, PATH)}
    for step in count():
        write(volume / "folder" / "file", "later")
        prepare = here.preparing(request.data, copy=f"copy-{step}", is_former=True)
        restore = RestoreData(replace(request.access, job=f"copy-{step}"), sources)
        calls = (*RENAMES, "symlinkat", "utimensat", "syncfs")
        was_killed = await is_killed_at(step, here, prepare, restore, calls=calls)
        assert (volume / "folder" / "file").read_text() == "later"
        await here.ask(prepare)
        await here.ask(restore)
        await here.switch(f"copy-{step}")
        assert described(volume) == before
        if not was_killed:
            break
    assert step > 5
