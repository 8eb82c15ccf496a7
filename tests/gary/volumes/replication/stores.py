"""Hosts that answer the requests about snapshots with real btrfs images and workers, each on a small disk."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

from gary.config import AgentConfig
from gary.core.host.host_policy import Policy
from gary.core.io.io_requests import IoFailure
from gary.core.io.snapshot_requests import (
    ListStores,
    OfferSnapshot,
    OpenStore,
    PullSnapshot,
    ScrubSnapshot,
    SnapshotRequest,
    TakeSnapshot,
)
from gary.daemon.data_handlers import HostData
from gary.daemon.images.content import HostContent
from gary.daemon.uploads.mounts import Files
from gary.transfer.base import Source
from gary.volumes import paths
from gary.volumes.replication.snapshots import ScrubCursor, ScrubStep, Store
from gary.volumes.replication.store_directory import DATA, StoreDirectory
from gary.volumes.replication.store_disks import IMAGE
from tests.engines.loop_devices import damage_image
from tests.engines.requirement import require_btrfs
from tests.gary.daemon.handlers import handlers_with
from tests.gary.transfer.workers import APP, credentials
from tests.gary.volumes.hosts import shell

STORE = Store(APP, "shop", "0123456789abcdef", "db/1")


class StoreHost:
    directory: StoreDirectory

    def __init__(self, state_dir: Path) -> None:
        state_dir.mkdir(parents=True, exist_ok=True)
        self.config = AgentConfig(state_dir, bind="127.0.0.1:1", disk_free_mb=0)
        self._start()

    def _start(self) -> None:
        self.content = HostContent(self.config, {}, credentials())
        data = HostData(self.config, {}, Policy(), Files(self.config, {}, Policy()), self.content)
        self.snapshots, self.io = data.snapshots, handlers_with(data=data)

    async def restart(self, **settings: Any) -> None:
        await self.snapshots.close()
        await self.content.close()
        self.config = replace(self.config, **settings)
        self._start()

    async def ask(self, request: SnapshotRequest | ListStores) -> Any:
        answer = await self.io.answer(request)
        assert not isinstance(answer, IoFailure), answer.reason
        return answer

    async def refusal(self, request: SnapshotRequest) -> str:
        answer = await self.io.answer(request)
        assert isinstance(answer, IoFailure), answer
        return answer.reason

    async def open(self) -> StoreDirectory:
        self.directory = await self.snapshots.open(STORE)
        return self.directory

    async def create_live(self) -> Path:
        directory = await self.open()
        directory.begin_live()
        directory.commit_live()
        return directory.live / DATA

    async def take(self, name: str) -> Any:
        return (await self.ask(TakeSnapshot(STORE, name, f"note {name}"))).snapshots[-1]

    async def scrub(self, name: str, *, is_newest: bool = True) -> list[ScrubStep]:
        steps, cursor = [], ScrubCursor()
        while cursor is not None:
            steps.append(await self.ask(ScrubSnapshot(STORE, name, cursor, 1e9, is_newest)))
            cursor = steps[-1].cursor
        return steps

    async def damage(self, marker: bytes) -> None:
        shell(self.directory.path, "sync -f .")
        damage_image(self.directory.disk.directory / IMAGE, marker)

    async def names(self) -> list[str]:
        return [snapshot.name for snapshot in (await self.ask(OpenStore(STORE))).snapshots]

    async def offer(self, name: str, parent: str = "", size_bytes: int = 0, shared_bytes: int = 0) -> PullSnapshot:
        ticket = await self.ask(OfferSnapshot(STORE, name, parent, "holder"))
        return PullSnapshot(STORE, name, parent, Source("source", "127.0.0.1", ticket), size_bytes, shared_bytes)

    async def pull(self, source: StoreHost, name: str, parent: str = "") -> int:
        await self.open()
        return int((await self.ask(await source.offer(name, parent))).transferred_bytes)


@asynccontextmanager
async def store_host(state_dir: Path) -> AsyncIterator[StoreHost]:
    require_btrfs()
    made = StoreHost(state_dir)
    try:
        yield made
    finally:
        await made.snapshots.close()
        await made.content.close()
        for mount in sorted(paths.mount_points(), reverse=True):
            if state_dir in mount.parents:
                shell(state_dir, f"umount --lazy {mount}")
        shell(state_dir, "find . -name image.btrfs -delete")
