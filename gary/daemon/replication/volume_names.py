"""Execute ``KeepVolumeNames`` with linked volumes. See ``gary.runtime.volume_links``.

The link of an *open* name leads to the live data through a descriptor of the agent, as ``/proc/PID/fd/N/LINK``. So it
stops working when the agent dies or the host boots, after which another node may have newer data.
"""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Callable, Container, Iterable
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from gary.config import AgentConfig
from gary.core.io.data_requests import DataOwner, GroupNames, KeepVolumeNames, NameEvent
from gary.daemon.replication.live_import import Importer, origin_of
from gary.daemon.replication.snapshot_host import SnapshotHost
from gary.daemon.volumes.data_host import DataHost
from gary.daemon.volumes.data_locations import DataLocator
from gary.daemon.volumes.data_staging import COMPOSE_LABEL, check_destination
from gary.runtime import volume_links
from gary.runtime.base import VolumeLabels
from gary.runtime.errors import RuntimeFailure
from gary.spec import Mount, MountType
from gary.volumes import paths
from gary.volumes.base import DataMount
from gary.volumes.errors import DataError
from gary.volumes.replication.live_data import LiveData
from gary.volumes.replication.snapshots import Store
from gary.volumes.replication.store_directory import DATA
from gary.volumes.staging import short_hash
from gossip.backoff import Backoff

CHECK_S: Final = 10.0
"""How often the links are read, because Podman's prune removes them."""
_RETRY: Final = Backoff(0.5, 60.0)
_ERRORS: Final = (DataError, RuntimeFailure, OSError)

_log = logging.getLogger("gary")


@dataclass(frozen=True, slots=True)
class _OpenName:
    store: Store
    descriptor: int
    target: str


class HostVolumeNames:
    """``turn`` returns the lock of the imports, exports and starts of a store."""

    def __init__(
        self,
        config: AgentConfig,
        host: DataHost,
        snapshots: SnapshotHost,
        importer: Importer,
        turn: Callable[[Store], asyncio.Lock],
    ) -> None:
        self._directory = config.state_dir.resolve() / "volume-names"
        self._mark = f"{volume_links.MARK}-{short_hash(str(self._directory))[:8]}"  # Agents may share an engine.
        self._descriptors = Path("/proc/self/fd").resolve()
        self._host = host
        self._snapshots = snapshots
        self._importer = importer
        self._turn = turn
        self._request = KeepVolumeNames(())
        self._keeping = asyncio.Lock()
        self._changed = asyncio.Event()
        self._links: dict[str, Path] = {}
        self._open: dict[str, _OpenName] = {}
        self._events: list[NameEvent] = []
        self._errors: dict[str, str] = {}

    async def keep(self, request: KeepVolumeNames) -> tuple[NameEvent, ...]:
        self._request = request
        self._close(name for name, opened in self._open.items() if self._live_store(name) != opened.store)
        self.check_soon()
        async with self._keeping:
            pause_s, is_done = 0.0, False
            while self._request is request and not self._events:
                if self._changed.is_set():
                    self._changed.clear()
                    pause_s, is_done = 0.0, False
                if not is_done or not await asyncio.to_thread(self._are_links_present):
                    is_done = await self._update(request)
                pause_s = 0.0 if is_done else _RETRY.after(pause_s)
                with suppress(TimeoutError):
                    await asyncio.wait_for(self._changed.wait(), pause_s or (CHECK_S if self._links else None))
            events, self._events = tuple(self._events), []
            return events

    def check_soon(self) -> None:
        """Update the names, because the live data may have new volumes."""
        self._changed.set()

    async def stop_users(self, store: Store) -> None:
        """Stop the containers that mount the store's live data by name, before it is replaced or deleted.

        They would go on with the old data, without an error. Raises ``RuntimeFailure``.
        """
        owned = {name for group in self._request.groups if group.store == store for name in group.owned}
        for name, path in sorted(self._links.items()):
            is_own = name in owned and self._live_store(name) in (None, store)
            if is_own and self._mark in await asyncio.to_thread(volume_links.target_of, path):
                for container in await self._host.volume_store().stop_users(name):
                    self._tell(store, f"stopped the container {container}, which would keep seeing old data in {name}")

    async def close(self) -> None:
        """Close all names. Otherwise their links would have no target, and Docker would prune them."""
        self._close(names := list(self._open))
        for name in self._links.keys() & names:
            try:
                await asyncio.to_thread(self._point, name)
            except OSError as error:
                _log.warning("cannot protect the volume %s from a prune: %s", name, paths.describe(error))

    def _close(self, names: Iterable[str]) -> None:
        for name in list(names):
            os.close(self._open.pop(name).descriptor)

    def _live_store(self, name: str) -> Store | None:
        """Return the store to which a name leads. With two replicas on this host, it leads to neither."""
        stores = [g.store for g in self._request.groups if g.is_live and any(m.name == name for m in g.volumes)]
        return stores[0] if len(stores) == 1 else None

    def _are_links_present(self) -> bool:
        return all(map(volume_links.target_of, self._links.values()))

    def _tell(self, store: Store, message: str) -> None:
        self._events.append(NameEvent(store, message))
        self._changed.set()

    async def _update(self, request: KeepVolumeNames) -> bool:
        """Return whether nothing is left to do."""
        owned = {name for group in request.groups for name in group.owned}
        wanted = {m.name: (g, m) for g in sorted(request.groups, key=lambda g: g.is_live) for m in g.volumes}
        try:
            self._links = await self._host.volume_store().links()
            for name, path in list(self._links.items()):
                if name in owned or name in wanted:
                    await asyncio.to_thread(self._point, name)
                elif self._mark in await asyncio.to_thread(volume_links.target_of, path):
                    await self._host.volume_store().remove_link(name, self._links.pop(name))
            await asyncio.to_thread(self._remove_directories, {*self._links, *wanted})
        except _ERRORS as error:
            _log.warning("cannot update the names of replicated volumes: %s", paths.describe(error))
            return False
        return all([self._request is request and await self._try(group, mount) for group, mount in wanted.values()])

    def _remove_directories(self, kept: Container[str]) -> None:
        """Remove what ``_link_to`` has created for other names. Those directories have only links."""
        for directory in [each for each in self._directory.glob("*") if each.name not in kept]:
            for link in directory.iterdir():
                link.unlink()
            directory.rmdir()

    async def _try(self, group: GroupNames, mount: DataMount) -> bool:
        try:
            is_done = await self._link(group, mount)
        except _ERRORS as error:
            message = f"cannot reserve the name {mount.name} for the replicated volume: {paths.describe(error)}"
            if self._errors.get(mount.name) != message:
                self._errors[mount.name] = message
                self._tell(group.store, message)
            return False
        self._errors.pop(mount.name, None)
        return is_done

    async def _link(self, group: GroupNames, mount: DataMount) -> bool:
        name, data = mount.name, None
        if group.is_live:
            live = LiveData((await self._snapshots.open(group.store)).live / DATA)
            if (entry := await asyncio.to_thread(live.covering, mount)) is None:
                return True  # The next start imports or creates it.
            data = entry.data
        if name not in self._links:
            if data is None and origin_of(group.owner, mount, 0).key == "":
                return True  # This host's external volume is the user's until it is imported.
            if (turn := self._turn(group.store)).locked():
                return False
            async with turn, self._host.holds.placing:
                if (path := await self._take_name(group, mount, data)) is None:
                    return False
            self._links[name] = path
        if data is not None and name not in self._open:
            link = await asyncio.to_thread(self._link_to, name, data)
            if self._live_store(name) == group.store:
                descriptor = os.open(link.parent, os.O_PATH)
                target = f"{self._descriptors}/{descriptor}/{link.name}"
                self._open[name] = _OpenName(group.store, descriptor, target)
        await asyncio.to_thread(self._point, name)
        return True

    def _link_to(self, name: str, data: Path) -> Path:
        """Return a link to ``data``, alone in a directory. A reused descriptor therefore leads to no other data."""
        if str(data).startswith(volumes := str(self._links[name].parents[1].resolve())):
            raise DataError(f"a prune would delete its data; use a replication_dir that does not begin with {volumes}")
        link = self._directory / name / f"{self._mark}-{short_hash(name)}-needs-the-agent-of-its-home-node"
        link.parent.mkdir(0o700, parents=True, exist_ok=True)
        volume_links.point(link, data)
        return link

    def _point(self, name: str) -> None:
        path, opened = self._links[name], self._open.get(name)
        target = volume_links.closed_target(self._mark) if opened is None else opened.target
        if (present := volume_links.target_of(path)) not in ("", target) and (opened or self._mark in present):
            volume_links.point(path, target)

    async def _take_name(self, group: GroupNames, mount: DataMount, data: Path | None) -> Path | None:
        """Create a closed linked volume, and return its path. Return None while Gary needs the ordinary volume."""
        owner, locator = group.owner, await self._host.locator()
        volume, users = locator.storage.volumes.get(mount.name), locator.storage.mounts
        if volume is not None and volume.deployment not in ("", owner.deployment):
            raise DataError("another application has a volume with that name")
        is_held = await asyncio.to_thread(self._host.holds.has_any, mount.name)
        if is_held or any(used.slot and used.volume == mount.name for used in users):
            return None
        path = await asyncio.to_thread(locator.volume_path, mount.name, owner.deployment, owner.services.values())
        locator.check_unwritten(path, ())
        if not await asyncio.to_thread(paths.is_vacant, path):
            if data is None:
                raise DataError("this host has an ordinary volume with that name and other data")
            if not any(used.slot and used.is_running and Path(used.source) == data for used in users):
                return None  # Until the service runs on the live data, an import may still replace that.
            await self._set_aside(locator, group, mount)
        if volume is not None and all(used.volume != mount.name for used in users):
            await asyncio.to_thread(paths.remove_vacant, path)  # It fails if a container has just written to it.
            await self._host.volume_store().remove(mount.name)
        await self._create(owner, mount, path)
        for reader in sorted({used.container for used in users if used.is_running and used.volume == mount.name}):
            self._tell(group.store, f"the container {reader} does not see the replicated {mount.name}; restart it")
        return path

    async def _create(self, owner: DataOwner, mount: DataMount, path: Path) -> None:
        """A new volume gets the labels of an export, which cannot replace it while a container refers to it."""
        origin = origin_of(owner, mount, 0)
        key = origin.key or mount.name.removeprefix(f"{owner.application}_")
        labels = (*origin.labels, (f"{COMPOSE_LABEL}project", owner.application), (f"{COMPOSE_LABEL}volume", key))
        written = Mount(MountType.VOLUME, "", origin.target, external_name=mount.name, labels=labels)
        slot = VolumeLabels(owner.deployment, mount.slot, owner.node)
        await self._host.volume_store().provide(slot, owner.application, written, (0, 0))
        await asyncio.to_thread(paths.remove_vacant, path)
        await asyncio.to_thread(volume_links.point, path, volume_links.closed_target(self._mark))

    async def _set_aside(self, locator: DataLocator, group: GroupNames, mount: DataMount) -> None:
        writers = tuple(used for used in locator.storage.mounts if used.is_writable)
        locator = await self._host.locator(replace(locator.storage, mounts=writers))
        for found in await self._importer.originals(locator, group.owner, [mount]):
            await asyncio.to_thread(check_destination, locator, found.copy, found.stage)
            await self._host.staging.set_aside(locator, found.copy, found.stage)
            self._tell(group.store, f"the volume {mount.name} had other data, which is kept as {found.stage.aside}")
