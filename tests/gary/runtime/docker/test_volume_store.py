"""Tests of switching to copied volumes on real Docker and Podman engines."""

from __future__ import annotations

import os
from collections.abc import AsyncIterator, Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from gary.core.io.data_requests import FindData, KeepCopies
from gary.runtime.base import StartRequest
from gary.spec import Mount, MountType, Service
from gary.volumes.base import FoundData
from tests.engines.engines import IMAGE, Engine, EngineError, image_archive
from tests.engines.requirement import require_copying
from tests.gary.transfer.workers import APP
from tests.gary.volumes.hosts import ANONYMOUS, COPY, SLOT, VOLUME, Host, write

pytestmark = pytest.mark.engine


@pytest.fixture
def chosen(either: Engine) -> Iterator[Engine]:
    require_copying()
    either.import_image(image_archive())
    either.remove_everything()
    yield either
    either.remove_everything()


@pytest.fixture
async def target(chosen: Engine, tmp_path: Path) -> AsyncIterator[Host]:
    host = Host(tmp_path / "target", chosen.url)
    yield host
    await host.close()


@pytest.mark.soak
async def test_a_hold_replaces_a_stopped_one_and_survives_a_restart_of_docker(engine: Engine, tmp_path: Path) -> None:
    engine.ask("POST", "/volumes/create", {"Name": "held"})
    engine.ask("POST", "/containers/create?name=gary-hold-1", {"Image": IMAGE, "Cmd": ["/never-started"]})
    host = Host(tmp_path / "host", engine.url)
    store = host.runtime.volume_store()
    try:
        await store.hold("gary-hold-1", "held")
        engine.stop()
        engine.start()
        engine.ask("POST", "/containers/prune")
        assert "held" not in engine.prune_volumes()
        await store.release("gary-hold-1")
        assert engine.prune_volumes() == ["held"]
    finally:
        await host.close()


async def test_the_next_container_gets_the_switched_volumes_unchanged(target: Host, chosen: Engine) -> None:
    # The image has other files and another owner at /etc.
    target.mounts = (Mount(MountType.VOLUME, "data", "/etc"), Mount(MountType.VOLUME, "", ANONYMOUS.name))
    service = Service("db", image=IMAGE, command=("sleep", "1000"), mounts=target.mounts, network_mode="host")
    service = replace(service, settings=(("cgroup_parent", f"/{chosen.socket.parents[1].name}"),))
    request = StartRequest("shop-db-1", "shop", target.labels, service, "1")
    for round, earlier in (("first", 0), ("second", 2)):
        await target.ask(target.preparing(FoundData(ANONYMOUS), FoundData(VOLUME), copy=COPY + round))
        async with target.data.copies.staging.filling(COPY + round, is_final=True) as copy:
            for stage in copy.stages:
                write(stage.data / "file", round).parent.chmod(0o710)
                os.chown(stage.data, 70, 71)
        aside = await target.switch(COPY + round)
        await target.ask(KeepCopies(frozenset(), frozenset({(APP, SLOT)})))
        chosen.ask("POST", "/containers/prune")
        for stage in copy.stages:
            with pytest.raises(EngineError, match="409"):  # A prune deletes only the volumes that can be removed.
                chosen.ask("DELETE", f"/volumes/{stage.volume}")
        container = await target.runtime.start(request)
        await target.restart()
        await target.ask(KeepCopies(frozenset()))
        assert [found.id for found in chosen.containers(running=False)] == [container.id]
        assert not any("gary-hold" in name for name in chosen.image_names())
        assert container.anonymous_volumes == (copy.stages[0].volume,)
        for stage in copy.stages:
            status = stage.destination.stat()
            assert (status.st_uid, status.st_gid, status.st_mode & 0o777) == (70, 71, 0o710)
            assert (stage.destination / "file").read_text() == round
            assert not (stage.destination / "passwd").exists()
        assert [found.mount for found in await target.find(VOLUME)] == [ANONYMOUS, VOLUME]
        stranger = replace(target.owner, deployment="other")
        assert "container shop-db-1 uses shop_data" in await target.refusal(FindData(stranger, (VOLUME,)))
        await target.runtime.stop(container.id, 0)
        assert len(aside) == earlier
    for name in aside:
        await target.runtime.remove_volume(name)
    assert len(await target.runtime.volumes()) == 2
