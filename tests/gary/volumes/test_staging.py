"""Tests of the target's checks, of the switch to a copy, and of crashes during the switch."""

from __future__ import annotations

import itertools
import shutil
import subprocess
import sys
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from gary.core.io.data_requests import KeepCopies, SwitchToCopy
from gary.spec import Mount, MountType
from gary.volumes import paths
from gary.volumes.base import FoundData
from gary.volumes.errors import DataError
from tests.gary.volumes.hosts import ANONYMOUS, COPY, VOLUME, Host, path_mount, shell, small_disk, write

pytestmark = pytest.mark.long

DATA = FoundData(VOLUME)
NO_COPIES = KeepCopies(frozenset())


def at(path: Path, *, is_file: bool = False) -> FoundData:
    return FoundData(path_mount(path), is_file=is_file)


def text_in(directory: Path | str) -> str:
    return Path(directory, "file").read_text()


async def test_an_earlier_volume_is_set_aside_as_a_labelled_volume(target: Host) -> None:
    write(target.create_volume(VOLUME.name) / "file", "old")
    await target.stage("new", DATA)
    (aside,) = await target.switch()
    target.docker.run("db", VOLUME.name, labels=target.labels)
    assert await target.switch() == (aside,)
    await target.ask(NO_COPIES)
    assert [text_in(target.docker.path(name)) for name in (VOLUME.name, aside)] == ["new", "old"]
    assert {volume.labels for volume in await target.runtime.volumes()} == {target.labels.of_volumes}


async def test_an_anonymous_volume_replaces_the_one_that_the_slot_would_get(target: Host) -> None:
    for name in ("b" * 64, "a" * 64):
        write(target.create_volume(name) / "file", name)
    await target.stage("new", FoundData(ANONYMOUS, "c" * 64))
    (aside,) = await target.switch()
    await target.restart()
    (found,) = await target.find()
    assert [text_in(target.docker.path(name)) for name in (found.volume, aside)] == ["new", "a" * 64]


async def test_only_data_that_gary_put_there_is_set_aside(target: Host) -> None:
    path = target.files / "data"
    await target.stage("first", at(path))
    assert await target.switch() == ()
    await target.ask(NO_COPIES)
    await target.restart()
    await target.stage("second", at(path), copy="second")
    assert list(map(text_in, await target.switch("second"))) == ["first"]
    path.rename(target.files / "elsewhere")
    write(path / "file", "the user's")
    write(target.docker.create(VOLUME.name) / "file", "the user's")
    for found in (at(path), DATA):
        assert "already has data" in await target.refusal(target.preparing(found))
        await target.ask(target.preparing(found, is_former=True))


async def test_data_that_appears_during_the_copy_stops_the_switch_of_all_mounts(target: Host) -> None:
    await target.stage("new", DATA, at(target.files / "data"))
    write(target.files / "data/file", "the user's")
    assert "already has data" in await target.refusal(SwitchToCopy(COPY))
    assert not target.docker.volumes


async def test_an_empty_directory_and_an_equal_file_count_as_no_data(target: Host) -> None:
    empty, file = target.files / "empty", write(target.files / "file", "same")
    (empty / "lost+found").mkdir(parents=True)
    with pytest.raises(DataError, match="already has data"):
        await target.stage("other", at(file, is_file=True), is_final=False)
    await target.stage("same", at(empty), at(file, is_file=True))
    assert await target.switch() == ()
    assert text_in(empty) == "same"


async def test_missing_parents_are_created_only_by_the_switch(target: Host) -> None:
    path = target.files / "home/project/data"
    target.mounts = (Mount(MountType.BIND, str(path), "/data", beside="data"),)
    await target.stage("new", at(path))
    assert not path.parents[1].exists()
    await target.switch()
    assert [parent.stat().st_mode & 0o777 for parent in path.parents[:2]] == [0o700, 0o755]


async def test_a_directory_around_a_mount_point_is_refused_before_any_copying(target: Host) -> None:
    with small_disk(target.files / "outer/disk", 2, "-N 16") as disk:
        assert "is a mount point" in await target.refusal(target.preparing(at(disk.parent), is_former=True))
        assert "not enough inodes" in await target.refusal(target.preparing(replace(at(disk / "data"), files=100)))
        assert not target.stages()
        await target.stage("new", at(disk / "data"))
        await target.switch()
        assert text_in(disk / "data") == "new"


async def test_a_stage_among_the_volumes_is_not_trusted_once_the_engine_lists_it(target: Host) -> None:
    with small_disk(target.docker.root / "volumes", 2) as volumes:
        await target.stage("partly pruned", DATA)
        (stage,) = target.stages()
        assert stage.parent == volumes
        target.docker.create(stage.name)
        assert "may have pruned it" in await target.refusal(SwitchToCopy(COPY))
        await target.stage("new", DATA)
        await target.switch()
        assert text_in(target.docker.path(VOLUME.name)) == "new"


async def test_pruning_volumes_never_leads_to_a_switch_to_incomplete_data(target: Host) -> None:
    target.create_volume(VOLUME.name)
    await target.stage("new", DATA)
    target.docker.prune()
    await target.switch()
    assert text_in(target.docker.path(VOLUME.name)) == "new"
    target.docker.prune()
    assert "missing" in await target.refusal(SwitchToCopy(COPY))
    shutil.rmtree(target.stages()[0])
    await target.ask(target.preparing(DATA))
    assert "missing" in await target.refusal(SwitchToCopy(COPY))


@pytest.mark.parametrize("then", ["switch", "prepare", "drop"])
async def test_a_switch_that_is_interrupted_at_any_rename_loses_nothing(
    target: Host, monkeypatch: pytest.MonkeyPatch, then: str
) -> None:
    rename, remaining = paths.rename, [0]

    def failing(old: Path, new: Path) -> None:
        remaining[0] -= 1
        if remaining[0] == 0:
            raise DataError("crashed")
        rename(old, new)

    monkeypatch.setattr(paths, "rename", failing)
    for step in itertools.count(1):
        copy, path, name = f"copy-{step}", target.files / f"data-{step}", f"shop_{step}"
        data = FoundData(replace(VOLUME, name=name)), at(path)
        places = (write(target.create_volume(name) / "file", "old").parent, write(path / "file", "old").parent)
        await target.stage("new", *data, copy=copy, is_former=True)
        remaining[0] = step
        if isinstance(await target.io.answer(SwitchToCopy(copy)), tuple):
            break
        await target.restart()
        if then == "prepare":
            await target.ask(target.preparing(*data, copy=copy, is_former=True))
            assert not any((place / "file").exists() and text_in(place) == "new" for place in places)
            await target.stage("new", *data, copy=copy, is_former=True)
        if then != "drop":
            assert len(await target.switch(copy)) == 2
            assert list(map(text_in, places)) == ["new", "new"]
        await target.ask(NO_COPIES)
        assert places[0].is_dir()
        assert not target.stages()
        assert [file.read_text() for file in target.files.parent.rglob("file")].count("old") == 2 * step
    assert step == 7


async def test_a_destination_in_use_or_with_other_user_ids_or_driver_options_is_refused(target: Host) -> None:
    target.create_volume(VOLUME.name)
    target.docker.run("db", VOLUME.name, labels=target.labels)
    assert "the running container db uses shop_data" in await target.refusal(target.preparing(DATA))
    target.docker.containers.clear()
    assert "userns-remap" in await target.refusal(target.preparing(replace(DATA, owner_offset=100000)))
    target.docker.create(VOLUME.name, type="none", o="bind", device="/srv")
    assert "driver options" in await target.refusal(target.preparing(DATA))


@pytest.mark.parametrize("fields", [{"source": "/missing"}, {"type": MountType.VOLUME, "external_name": "missing"}])
async def test_the_other_mounts_of_the_services_must_exist(target: Host, fields: dict[str, Any]) -> None:
    path = target.files / "data"
    target.mounts = (Mount(MountType.BIND, f"{path}/inside", "/inside", read_only=True),)
    await target.ask(target.preparing(at(path)))
    target.mounts += (replace(Mount(MountType.BIND, "", "/other", read_only=True), **fields),)
    assert "is missing" in await target.refusal(target.preparing(at(path)))


def test_an_agent_without_copies_does_not_load_the_code_for_them(tmp_path: Path) -> None:
    code = f"""if True:
        import asyncio, pathlib, sys
        from gary.daemon import daemon, data_handlers as data
        host = data.HostData(data.AgentConfig(pathlib.Path({str(tmp_path)!r})), {{}}, None, None, None)
        assert asyncio.run(host.keep_copies(data.KeepCopies(frozenset()))) is None
        print(sorted(it for it in sys.modules if it.startswith(("gary.volumes.", "gary.daemon.volumes.data_"))))"""
    loaded = subprocess.check_output([sys.executable, "-c", code], text=True)
    assert loaded == f"{[f'gary.volumes.{it}' for it in ('base', 'errors', 'replication', 'replication.snapshots')]}\n"


async def test_a_stage_that_other_users_can_enter_is_not_used(target: Host) -> None:
    await target.stage("new", DATA)
    shell(target.stages()[0], "chmod 755 .")
    assert "not private to root" in await target.refusal(SwitchToCopy(COPY))
