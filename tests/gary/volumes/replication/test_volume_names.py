"""Tests of the linked volumes that have the usual names of replicated ones, with a real btrfs image."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from gary.core.io.data_requests import GroupNames, KeepVolumeNames
from gary.daemon.replication import volume_names
from gary.spec import Mount, MountType
from gary.volumes.base import FoundData
from tests.gary.volumes.hosts import VOLUME, Host, write
from tests.gary.volumes.replication.live import importing, live_path, removing_images
from tests.gary.volumes.replication.stores import STORE

pytestmark = pytest.mark.long


@pytest.fixture
async def host(source: Host, tmp_path: Path) -> AsyncIterator[Host]:
    with removing_images(tmp_path):
        source.mounts = (Mount(MountType.VOLUME, "data", "/db"),)
        write(source.create_volume(VOLUME.name) / "file", "live")
        await source.ask(importing(source, VOLUME))
        yield source
        await source.data.close()


def keeping(host: Host, *, is_live: bool = True) -> KeepVolumeNames:
    return KeepVolumeNames((GroupNames(STORE, host.owner, frozenset({VOLUME.name}), (VOLUME,), is_live),))


@asynccontextmanager
async def running(host: Host, request: KeepVolumeNames) -> AsyncIterator[None]:
    async with asyncio.TaskGroup() as tasks:
        task = tasks.create_task(host.ask(request))
        yield
        task.cancel()


def directory(host: Host) -> Path:
    return host.docker.root / "volumes" / VOLUME.name / "_data"


def seen(host: Host) -> str | None:
    try:
        return (directory(host) / "file").read_text()
    except OSError:
        return None


async def until(condition: Callable[[], bool]) -> None:
    for _ in range(1000):
        if condition():
            return
        await asyncio.sleep(0.01)
    pytest.fail("timed out")


async def test_a_pruned_name_returns_and_is_never_taken_for_data(host: Host, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(volume_names, "CHECK_S", 0.02)
    async with running(host, keeping(host)):
        await until(lambda: seen(host) == "live")
        host.docker.prune()
        await until(lambda: seen(host) == "live")
        assert await host.runtime.volumes() == ()
        assert not (await host.data.copies.locator()).has(host.owner, VOLUME)
    async with running(host, KeepVolumeNames(())):
        await until(lambda: not host.docker.volumes)
    assert (await live_path(host, VOLUME) / "file").read_text() == "live"


async def test_a_restore_has_the_name_from_its_switch_until_its_import(host: Host) -> None:
    async with running(host, keeping(host)):
        await until(lambda: seen(host) == "live")
        host.docker.run("backup", VOLUME.name, writes=False)
        await host.stage("restored", FoundData(VOLUME))
        assert seen(host) == "live"
        assert await host.switch() == ()
        assert (directory(host).is_symlink(), host.docker.containers[0]["State"]) == (False, "exited")
        await host.ask(importing(host, VOLUME))
        await until(lambda: directory(host).is_symlink() and seen(host) == "restored")


async def test_other_data_is_set_aside_only_while_the_service_runs_on_the_live_data(host: Host) -> None:
    write(host.docker.create(VOLUME.name) / "file", "other")
    (event,) = await host.ask(keeping(host, is_live=False))
    assert "an ordinary volume with that name" in event.message
    async with running(host, keeping(host)):
        await asyncio.sleep(0.2)
    assert seen(host) == "other"

    host.docker.run("shop-db-1", await live_path(host, VOLUME), labels=host.labels)
    host.docker.run("writer", VOLUME.name)
    (event,) = await host.ask(keeping(host))
    assert ("writer can write" in event.message, seen(host)) == (True, "other")

    host.docker.containers.pop()
    (event,) = await host.ask(keeping(host))
    assert (host.docker.path(event.message.split()[-1]) / "file").read_text() == "other"
    assert seen(host) == "live"


async def test_another_applications_empty_volume_keeps_its_name(host: Host) -> None:
    host.docker.create(VOLUME.name, {"gary.deployment": "other"})
    (event,) = await host.ask(keeping(host))
    assert ("another application" in event.message, directory(host).is_symlink()) == (True, False)
