"""One use of each feature that needs the sandbox, on files that only root's capabilities can copy.

Each function makes its hosts in ``directory``, and raises ``AssertionError`` or ``DataError`` if the feature fails.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from pathlib import Path
from typing import Any

from gary.core.io.backup_requests import Access, ListSnapshots, Reading, RestoreData, SaveData
from gary.core.io.data_requests import CheckDataHost, CheckReplicationHost
from gary.spec.repositories import repository
from gary.volumes.replication.store_directory import DATA
from tests.gary.transfer.workers import APP
from tests.gary.volumes.hosts import COPY, VOLUME, described, host, shell
from tests.gary.volumes.replication.stores import store_host

Feature = Callable[[Path], Coroutine[Any, Any, None]]

_FILES = """
echo secret > closed; chown 70:71 closed; chmod 600 closed
echo root > setuid; chown 70:70 setuid; chmod 6755 setuid
echo program > capable; setcap cap_net_bind_service=ep capable
mknod -m 666 device c 1 5; chown 70:71 .; chmod 700 .
"""
_SAVED_AT = "/backup/db/1/volume/shop_data/data"


async def check(directory: Path) -> None:
    async with host(directory) as here:
        await here.ask(CheckDataHost())
        problems = await here.io.answer(CheckReplicationHost())
        assert not problems, problems


async def move(directory: Path) -> None:
    async with host(directory / "source") as source, host(directory / "target") as target:
        shell(volume := source.create_volume(VOLUME.name), _FILES)
        data = await source.find(VOLUME)
        await target.ask(target.preparing(*data))
        await target.pull(source, data, is_final=True)
        await target.switch()
        assert described(target.docker.path(VOLUME.name)) == described(volume)


async def replicate(directory: Path) -> None:
    async with store_host(directory / "home") as home, store_host(directory / "holder") as holder:
        shell(live := await home.create_live(), _FILES)
        await home.take("1")
        await holder.pull(home, "1")
        assert described(holder.directory.snapshot("1") / DATA) == described(live)


async def back_up(directory: Path) -> None:
    async with host(directory) as here:
        shell(volume := here.create_volume(VOLUME.name), _FILES)
        before = described(volume)
        access = Access(COPY, APP, "shop", repository(str(here.files / "repository"), b"RESTIC_PASSWORD=horse\n"))
        await here.ask(ListSnapshots(access, may_create=True))
        (found,) = await here.find(VOLUME)
        saved = await here.ask(SaveData(access, ("gary",), _SAVED_AT, here.owner, found, Reading.STOPPED))
        shell(volume, "rm ./*")
        await here.ask(here.preparing(found, is_former=True))
        await here.ask(RestoreData(access, {VOLUME: (saved.snapshot, _SAVED_AT)}))
        await here.switch()
        assert described(volume) == before


ALL: tuple[Feature, ...] = (check, move, replicate, back_up)
