"""After the agent and its programs are killed at any step on a real btrfs image, the same request simply works."""

from __future__ import annotations

import asyncio
import os
import subprocess
from collections.abc import Iterator
from itertools import count
from pathlib import Path
from typing import Any

import pytest

from gary.core.io.snapshot_requests import (
    DeleteSnapshots,
    DiscardLiveData,
    ListStores,
    OpenStore,
    ReleaseStores,
    RemoveStore,
    StartFromSnapshot,
    TakeSnapshot,
)
from gary.volumes import paths
from gary.volumes.replication.store_directory import DATA
from tests.gary.volumes.hosts import VOLUME, Host, described, path_mount, write
from tests.gary.volumes.killing import is_killed_at
from tests.gary.volumes.replication.live import exporting, importing, live_path, removing_images
from tests.gary.volumes.replication.stores import STORE, StoreHost

pytestmark = pytest.mark.usefixtures("small_images")
RELEASE = ReleaseStores(STORE.deployment)


@pytest.fixture(autouse=True)
def _images(tmp_path: Path) -> Iterator[None]:
    with removing_images(tmp_path):
        yield


def attached(directory: Path) -> list[str]:
    """Return the mounts and the images of loop devices below ``directory``."""
    images = subprocess.check_output(["losetup", "-nO", "BACK-FILE"], text=True).splitlines()
    return [path for path in (*map(str, paths.mount_points()), *images) if path.startswith(f"{directory}/")]


async def delete_store(host: Host) -> None:
    names = tuple(snapshot.name for snapshot in (await host.ask(DiscardLiveData(STORE))).snapshots)
    await host.ask(DeleteSnapshots(STORE, names))
    await host.ask(RemoveStore(STORE))
    assert not list(host.config.stores_dir.iterdir())


async def repeated(step: int, host: Host, request: Any) -> bool:
    """Kill the agent at a step of ``request``, and ask the next one again. Return whether it had that step."""
    was_killed = await is_killed_at(step, host, request)
    await host.ask(request)
    return was_killed


@pytest.mark.long
async def test_a_released_image_is_detached_and_still_listed_until_it_is_opened_again(home: StoreHost) -> None:
    file = write(await home.create_live() / "file", "kept")
    await home.take("1")
    listed = await home.ask(ListStores())
    with file.open():
        assert "busy" in await home.refusal(RELEASE)
    for _ in range(2):
        await home.ask(RELEASE)
    assert (attached(home.config.state_dir), await home.ask(ListStores())) == ([], listed)
    await home.ask(OpenStore(STORE))
    await asyncio.gather(home.ask(RELEASE), home.ask(OpenStore(STORE)))
    assert file.read_text() == "kept"
    await home.restart()
    await home.ask(RELEASE)
    assert attached(home.config.state_dir) == []


@pytest.mark.soak
async def test_an_image_is_created_after_a_kill_at_any_step(source: Host) -> None:
    for step in count():
        was_killed = await repeated(step, source, OpenStore(STORE))
        assert len(attached(source.config.state_dir)) == 2
        await delete_store(source)
        if not was_killed:
            break
    assert step > 15


@pytest.mark.soak
async def test_a_store_is_removed_after_a_kill_at_any_step(source: Host) -> None:
    for step in count():
        await source.ask(OpenStore(STORE))
        was_killed = await repeated(step, source, RemoveStore(STORE))
        assert not list(source.config.stores_dir.iterdir())
        if not was_killed:
            break
    assert step > 5


@pytest.mark.soak
async def test_a_snapshot_is_taken_and_started_from_after_a_kill_at_any_step(source: Host) -> None:
    write(source.create_volume(VOLUME.name) / "file", "first")
    await source.ask(importing(source, VOLUME))
    file = await live_path(source, VOLUME) / "file"
    for step in count():
        write(file, f"before {step}")
        was_killed = await repeated(step, source, TakeSnapshot(STORE, f"{step:02}", ""))
        write(file, "after")
        was_killed |= await is_killed_at(step, source, start := StartFromSnapshot(STORE, f"{step:02}"))
        assert file.read_text() in ("after", f"before {step}")
        contents = await source.ask(start)
        assert (file.read_text(), len(contents.snapshots)) == (f"before {step}", step + 1)
        assert sorted(await asyncio.to_thread(os.listdir, contents.path)) == ["live", "snapshots"]
        if not was_killed:
            break
    assert step > 5


@pytest.mark.soak
async def test_a_snapshot_is_pulled_after_a_kill_at_any_step(home: StoreHost, target: Host) -> None:
    data = await home.create_live()
    write(data / "file", "first")
    await home.take("00")
    await target.ask(await home.offer("00"))
    for step in count():
        name, parent = f"{step + 1:02}", f"{step:02}"
        write(data / "file", name)
        await home.take(name)
        was_killed = await is_killed_at(step, target, await home.offer(name, parent))
        contents = (await target.ask(await home.offer(name, parent))).contents
        assert described(Path(contents.path, "snapshots", name, DATA)) == described(data)
        if not was_killed:
            break
    assert step > 5


@pytest.mark.soak
@pytest.mark.parametrize("is_export", [False, True])
async def test_data_is_imported_and_exported_after_a_kill_at_any_step(source: Host, is_export: bool) -> None:
    mount = path_mount(path := source.files / "data")
    for step in count():
        before = described(write(path / "file", str(step)).parent)
        await source.ask(importing(source, mount) if is_export else OpenStore(STORE))
        was_killed = await repeated(step, source, (exporting if is_export else importing)(source, mount))
        assert described(path if is_export else await live_path(source, mount)) == before
        assert path.exists() is is_export
        assert not list(source.files.glob(".gary-*"))
        await source.ask(DiscardLiveData(STORE))
        if not was_killed:
            break
    assert step > 10
