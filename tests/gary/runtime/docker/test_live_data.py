"""Tests of containers on replicated data, with real Docker and Podman engines and a real btrfs image."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path
from urllib.parse import urlencode

import pytest

from gary.core.io.snapshot_requests import DiscardLiveData
from gary.runtime.base import ContainerState, StartRequest, is_helper_volume
from gary.runtime.errors import StartRefused
from gary.spec import Mount, MountType
from gary.volumes.base import DataKind, DataMount, FoundData
from tests.engines.engines import IMAGE, Engine, image_archive, single_engine
from tests.engines.other_engines import Podman
from tests.engines.requirement import require_copying, require_engines, require_programs
from tests.gary.volumes.hosts import SLOT, VOLUME, Host, path_mount, write
from tests.gary.volumes.replication.live import exporting, importing, live_path, removing_images, starting
from tests.gary.volumes.replication.stores import STORE
from tests.gary.volumes.test_local_users import ALL, fill, tmp_path, usable

__all__ = ["tmp_path"]
pytestmark = [pytest.mark.engine, pytest.mark.soak]

DECLARED = DataMount(DataKind.ANONYMOUS, "/declared", SLOT)
_PREPARE = "mkdir /db /declared; echo image | tee /db/file /declared/file; chown 70:71 /db /declared; chmod 710 /db"


@pytest.fixture(params=["docker", pytest.param("podman", marks=pytest.mark.platform)])
async def pair(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[tuple[Host, Engine]]:
    require_engines()
    require_copying()
    host = Host(tmp_path / "host", "unix:///not-yet")
    with removing_images(tmp_path):
        await host.data.snapshots.open(STORE)  # The engine's mount namespace gets only the mounts that exist now.
        with single_engine() as docker:
            engine = docker
            if request.param == "podman":
                require_programs("podman")
                engine = Podman(docker.machine, docker.socket.parent / "podman", "")
                engine.start()
                engine.import_image(image_archive())
            await host.restart(docker_host=engine.url)
            yield host, engine
            await host.close()
            engine.remove_everything()
            for started in dict.fromkeys((engine, docker)):
                started.stop()


def running(host: Host, engine: Engine, script: str, *group: DataMount, image: str = "declaring:1") -> StartRequest:
    request = starting(host, *group)
    cgroup = (("cgroup_parent", f"/{engine.socket.parents[1].name}"),)
    service = replace(request.service, image=image, command=("sh", "-ec", script), network_mode="host", settings=cgroup)
    return replace(request, service=service)


async def run(host: Host, request: StartRequest) -> str:
    """Run a container to its end, and return its ID."""
    if request.replicated is not None:
        request = await host.data.redirected(host.runtime, request, runs=True)
    container = await host.runtime.start(request)
    async with asyncio.timeout(60):
        while container.state is not ContainerState.EXITED:
            await asyncio.sleep(0.1)
            (container,) = await host.runtime.containers(host.name)
    assert container.exit_code == 0
    return container.id


async def test_containers_use_the_live_data_and_nothing_else(pair: tuple[Host, Engine]) -> None:
    host, engine = pair
    plain = await run(host, replace(running(host, engine, _PREPARE, image=IMAGE), replicated=None))
    query = {"container": plain, "repo": "declaring", "tag": "1", "changes": "VOLUME /declared"}
    engine.ask("POST", f"/commit?{urlencode(query)}", {})
    await host.runtime.stop(plain, 0)
    file, bound = write(host.files / "file", "host\n"), write(host.files / "bound" / "file", "host\n").parent
    host.mounts = (
        Mount(MountType.VOLUME, "data", "/db"),
        Mount(MountType.BIND, str(file), "/single"),
        Mount(MountType.VOLUME, "bound", "/bound", options=(("device", str(bound)), ("o", "bind"), ("type", "none"))),
    )
    group = (path_mount(file), path_mount(bound), VOLUME)
    await host.ask(importing(host, *group))

    request = running(host, engine, "echo more | tee -a /db/file /declared/file /single /bound/file", *group)
    await host.runtime.stop(await run(host, request), 0)
    volume, declared, single, directory = [await live_path(host, m) for m in (VOLUME, DECLARED, *group[:2])]
    files = (volume / "file", declared / "file", single, directory / "file")
    assert [path.read_text() for path in files] == ["image\nmore\n"] * 2 + ["host\nmore\n"] * 2
    assert (volume.stat().st_uid, volume.stat().st_gid, volume.stat().st_mode & 0o777) == (70, 71, 0o710)
    assert (await host.runtime.volumes(), await host.find()) == ((), ())

    engine.prune_volumes()
    await host.runtime.stop(await run(host, running(host, engine, "chown 5:6 /db; chmod 700 /db", *group)), 0)
    engine.prune_volumes()
    await host.runtime.stop(await run(host, request), 0)
    assert (volume.stat().st_uid, volume.stat().st_mode & 0o777) == (5, 0o700)

    redirected = await host.data.redirected(host.runtime, request, runs=True)
    for mount in redirected.service.mounts:
        alone = replace(redirected, service=replace(redirected.service, image=IMAGE, mounts=(mount,)))
        await host.runtime.create(alone)
        hidden = volume.parents[2].rename(volume.parents[2].with_name("hidden"))
        with pytest.raises(StartRefused):
            await host.runtime.start(alone)
        hidden.rename(volume.parents[2])

    await host.ask(exporting(host, *group))
    await host.ask(DiscardLiveData(STORE))
    assert not any(map(is_helper_volume, engine.volumes()))
    script = "for file in /db/file /declared/file /single /bound/file; do test $(grep -c more $file) = 2; done"
    await run(host, replace(running(host, engine, script), replicated=None))


async def test_a_container_that_was_created_on_ordinary_data_is_replaced(pair: tuple[Host, Engine]) -> None:
    host, engine = pair
    await host.ask(importing(host))
    host.mounts = (Mount(MountType.VOLUME, "data", "/db"),)
    request = running(host, engine, "echo more >> /db/file", VOLUME, image=IMAGE)
    await run(host, replace(request, replicated=None))
    await run(host, request)
    assert (await live_path(host, VOLUME) / "file").read_text() == "more\nmore\n"
    assert [".before-" in volume.name for volume in await host.runtime.volumes()] == [True]


async def test_a_container_gets_the_privileged_files_that_local_users_do_not(pair: tuple[Host, Engine]) -> None:
    host, engine = pair
    host.mounts = (Mount(MountType.BIND, str(path := host.files / "data"), "/data"),)
    await fill(host, ALL, FoundData(path_mount(path)))
    await host.switch()
    script = "cd /data/in; test -u setuid -a -g setgid; head -c 1 device; ! grep ' /data .*no[sd][ue]' /proc/mounts"
    await run(host, replace(running(host, engine, script, image=IMAGE), replicated=None))
    assert (path.is_symlink(), usable(host)) == (True, [])
