"""The Docker runtime: connects the parts that manage containers, images and networks through Docker's or Podman's API.

Only ``remove_volume`` removes a volume. Every request has a timeout, and every failure is raised as one of
``gary.runtime.errors``.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import AsyncGenerator, Awaitable, Callable, Collection, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import urlsplit

from gary.docker_client import socket_identity
from gary.docker_client.client import REQUEST_S_MAX
from gary.runtime.base import (
    Attachment,
    Capacity,
    Container,
    Database,
    LogChunk,
    LogWindow,
    NetworkLimit,
    StartRequest,
    Usage,
    Volume,
)
from gary.runtime.docker import stats
from gary.runtime.docker import volumes as docker_volumes
from gary.runtime.docker.bridges import Bridges
from gary.runtime.docker.connection import NAME, Connection, Refused
from gary.runtime.docker.container_config import LABEL_NODE
from gary.runtime.docker.creation import Creation
from gary.runtime.docker.errors import shorten_error
from gary.runtime.docker.events import Events
from gary.runtime.docker.images import REGISTRY_S_MAX, DockerImages
from gary.runtime.docker.inventory import Inventory
from gary.runtime.docker.lifecycle import Lifecycle
from gary.runtime.docker.log_reader import LogReader
from gary.runtime.docker.network_checks import DockerNetworkChecks
from gary.runtime.docker.other_writers import OtherWriters
from gary.runtime.docker.pull_stream import Pulls
from gary.runtime.errors import (
    RuntimeFailure,
    VolumeKept,
)
from gary.runtime.linux.dockerd_settings import LocalDockerd
from gary.runtime.linux.host import has_ipv6, is_in_container, listening_ports
from gary.spec import Pin
from gary.transfer.base import Image, RegistryCredentials

if TYPE_CHECKING:
    from gary.runtime.docker.projects import DockerProjects
    from gary.runtime.other_containers import OtherWriter
    from gary.runtime.volume_store import VolumeStore

PULL_SILENCE_S_MAX: Final = 300.0
"""A pull is aborted after this long without progress, so that an unreachable registry cannot block a replica.

A pull that makes progress has no time limit. Extracting layers has a longer timeout; see ``pull_stream``.
"""
SIZES_S_MAX: Final = 600.0
"""Timeout for listing volumes with their sizes, for which the engine scans every file of every volume."""
_LOOPBACK: Final = ("localhost", "127.0.0.1", "::1")


class DockerRuntime:
    """A ``ContainerRuntime`` for the Docker or Podman engine at ``url``.

    ``url`` is ``unix:///run/docker.sock``, ``tcp://HOST:PORT`` or ``ssh://USER@HOST``. The connection opens on first
    use, and all calls must come from one event loop. ``proc`` is the procfs in which to look for container processes if
    the engine runs on this host.
    """

    def __init__(
        self,
        url: str,
        *,
        pull_silence_s_max: float = PULL_SILENCE_S_MAX,
        registry_s_max: float = REGISTRY_S_MAX,
        proc: Path = Path("/proc"),
    ) -> None:
        self.data_root = ""
        self._url = url
        self._proc = proc
        self._connection = connection = Connection(url, self._set_version)
        self._inventory = Inventory(connection)
        self._other_writers = OtherWriters(connection, is_remote=self._is_remote)
        self._events = Events(connection, self._inventory, self._other_writers)
        self._logs = LogReader(connection, self._inventory)
        self._pulls = Pulls(connection, pull_silence_s_max, lambda: self.data_root)
        self._images = DockerImages(connection, self._pulls.pull_now, registry_s_max)
        self.dockerd = LocalDockerd(proc)
        self._bridges = Bridges(connection, self.dockerd)
        self._creation = Creation(
            connection,
            self._inventory,
            self._bridges,
            self.dockerd,
            lambda id: self._events.expect(id, "destroy"),
            self.projects,
        )
        self._lifecycle = Lifecycle(
            connection,
            inventory=self._inventory,
            events=self._events,
            creation=self._creation,
            bridges=self._bridges,
            images=self._images,
            pulls=self._pulls,
            proc=proc,
        )
        self._volume_lock = asyncio.Lock()

    @property
    def name(self) -> str:
        return NAME

    def _set_version(self, version: Mapping[str, Any]) -> None:
        self._images.learn(version)
        self._creation.forget_log_settings()

    def network_checks(self) -> DockerNetworkChecks:
        return DockerNetworkChecks(
            self._connection,
            lambda: not self._connection.is_podman and not self._is_remote,
            self._inventory.poll_is_due.set,
        )

    async def capacity(self) -> Capacity:
        async with self._connection.engine(REQUEST_S_MAX) as docker:
            info = await docker.system.info()
            self.data_root = "" if self._is_remote else str(info.get("DockerRootDir") or "")
            running = await docker.containers.list(filters={"status": ["running", "paused"]})
            published = [port.get("PublicPort", 0) for entry in running for port in entry["Ports"] or ()]
            # An engine on a Unix socket runs on this host, so the ports of other local programs count too.
            local = listening_ports() if self._url.startswith("unix:") else frozenset()
            return Capacity(
                cpus=float(info["NCPU"]),
                memory_bytes=int(info["MemTotal"]),
                architecture=str(info["Architecture"]),
                ports_in_use=local.union(port for port in published if port),
                os=str(info.get("OSType") or ""),
                labels=tuple(sorted(str(label).partition("=")[::2] for label in info.get("Labels") or ())),
                runtimes=tuple(sorted(info.get("Runtimes") or ())),
                is_remote=self._is_remote,
                ignores_networks=self._connection.is_podman,
                socket="" if self._connection.is_podman else socket_identity(self._url),
                api_version=self._connection.newest_api,
                network_limits=await self._network_limits(),
            )

    async def _network_limits(self) -> tuple[NetworkLimit, ...]:
        if self._is_remote or self._connection.is_podman:
            return ()
        settings = await self.dockerd.settings()
        limits = {
            NetworkLimit.PORTS_ON_ONE_ADDRESS: settings.restricts_ports,
            NetworkLimit.SEPARATED_CONTAINERS: settings.separates_containers,
            NetworkLimit.NO_IPV6: not has_ipv6(),
        }
        return tuple(limit for limit, applies in limits.items() if applies)

    async def ping(self) -> None:
        await self._connection.ping()

    async def list_newest(self) -> None:
        await self._connection.containers(limit=1, filters={"label": [LABEL_NODE]})

    async def start_canary(self, name: str) -> str:
        from gary.runtime.docker.canary import start_canary

        return await start_canary(self._connection, name)

    @property
    def _is_remote(self) -> bool:
        return not self._url.startswith("unix:") and urlsplit(self._url).hostname not in _LOOPBACK

    async def sees(self, path: str) -> bool:
        return not self._is_remote and await self._creation.sees(path)

    async def containers(self, node: str | None) -> Sequence[Container]:
        return await self._inventory.containers(node)

    async def other_writers(self) -> Sequence[OtherWriter]:
        return await self._other_writers.current() if self._inventory.has_data else ()

    async def create(self, request: StartRequest) -> Container:
        return await self._lifecycle.create(request)

    async def start(self, request: StartRequest) -> Container:
        return await self._lifecycle.start(request)

    async def prepare_network(self, attachment: Attachment) -> None:
        await self._connection.connect()
        if not self._connection.is_podman:
            await self._bridges.ensure(attachment)

    async def reconnect(self, container_id: str, attachments: Sequence[Attachment], mac_address: str) -> None:
        try:
            await self._bridges.reconnect(container_id, attachments, mac_address)
        except Refused as error:
            raise RuntimeFailure(shorten_error(error.detail)) from error
        finally:
            self._inventory.poll_is_due.set()

    async def keep_networks(self, wanted: Collection[str]) -> None:
        await self._bridges.keep(wanted)

    @property
    def engine_url(self) -> str:
        return self._url

    async def look_at_image(self, name: str) -> Pin | None:
        return await self._images.look_at(name)

    async def identify_image(self, repository: str, id: str) -> Pin | None:
        return await self._images.identify(repository, id)

    async def ask_registry(self, name: str, login: RegistryCredentials | None) -> Pin:
        await self._connection.connect()
        with self._connection.translated():
            return await self._images.ask_registry(name, login)

    async def pull(self, image: Image, login: RegistryCredentials | None) -> Pin:
        await self._connection.connect()
        with self._connection.translated():
            return await self._images.pull(image, login)

    async def has_image(self, image: Image) -> bool:
        return await self._images.find(image) is not None

    async def keep_images(self, needed: Collection[Image]) -> None:
        with self._connection.translated():
            await self._images.keep(needed)

    async def name_image(self, image: Image) -> None:
        with self._connection.translated():
            await self._images.name(image)

    async def hold_image(self, image: Image, holder: str) -> str:
        with self._connection.translated():
            return await self._images.hold(image, holder)

    async def release_images(self, needed: Collection[Image], holder: str) -> None:
        with self._connection.translated():
            await self._images.release(needed, holder)

    async def set_frozen(self, container_id: str, *, is_frozen: bool) -> bool:
        return await self._lifecycle.set_frozen(container_id, is_frozen=is_frozen)

    async def set_suspended(self, container_id: str, *, is_suspended: bool) -> bool:
        from gary.runtime.linux.suspension import set_suspended

        if (detail := self._inventory.details.get(container_id)) is None:
            return False
        return await asyncio.to_thread(set_suspended, container_id, detail.pid, self._proc, is_suspended=is_suspended)

    async def stop(self, container_id: str, grace_s: float) -> None:
        await self._lifecycle.stop(container_id, grace_s)

    async def halt(self, container_id: str, grace_s: float) -> Container | None:
        return await self._lifecycle.halt(container_id, grace_s)

    async def main_processes(self, container_ids: Collection[str] | None = None) -> Mapping[str, int]:
        pids = {
            id: each.pid for id, each in self._inventory.details.items() if container_ids is None or id in container_ids
        }
        if not pids:
            return {}
        return await asyncio.to_thread(lambda: {id: p for id, p in pids.items() if is_in_container(p, id, self._proc)})

    async def living(self) -> Collection[str]:
        return [id for id, detail in self._inventory.details.items() if is_in_container(detail.pid, id, self._proc)]

    async def volumes(self, *, with_sizes: bool = False) -> Sequence[Volume]:
        limit_s = SIZES_S_MAX if with_sizes else REQUEST_S_MAX
        listed = await self._connection.volumes(limit_s)
        containers = await self._connection.containers(limit_s, all=True)
        usage = (
            await self._connection.query("GET", "system/df", params={"type": "volume"}, limit_s=limit_s)
            if with_sizes
            else {}
        )
        with self._connection.translated():
            return docker_volumes.parse_volumes(listed, containers, docker_volumes.sizes_of(usage))

    def volume_store(self) -> VolumeStore:
        from gary.runtime.docker.volume_store import DockerVolumeStore

        return DockerVolumeStore(self._connection, self._inventory.previous_volumes)

    def projects(self) -> DockerProjects:
        from gary.runtime.docker.projects import DockerProjects

        return DockerProjects(
            self._connection, self._inventory.previous_volumes, self.data_root, is_remote=self._is_remote
        )

    async def remove_volume(self, name: str) -> None:
        # Remove one at a time, and only existing volumes: Podman treats an unknown name as a prefix of another name.
        async with self._volume_lock:
            found = next((volume for volume in await self.volumes() if volume.name == name), None)
            if found is None:
                return
            if not found.is_garys:
                raise VolumeKept(name, "it does not belong to Gary")
            try:
                await self._connection.attempt("DELETE", f"volumes/{name}", 404)
                if found.is_anonymous:
                    await self._connection.attempt("DELETE", f"volumes/{docker_volumes.ADOPTION_PREFIX}{name}", 404)
            except Refused as error:
                raise VolumeKept(name, error.detail) from error

    def logs(
        self, container_id: str, *, follow: bool, tail: int | None, since_s: float = 0.0
    ) -> AsyncGenerator[LogChunk, None]:
        return self._logs.read(container_id, None, follow=follow, tail=tail, since_s=since_s)

    def timed_logs(
        self, container_id: str, window: LogWindow, *, follow: bool, tail: int | None, since_s: float = 0.0
    ) -> AsyncGenerator[LogChunk, None]:
        return self._logs.read_window(container_id, window, follow=follow, tail=tail, since_s=since_s)

    def before_removal(self, hook: Callable[[Container], Awaitable[None]]) -> None:
        self._lifecycle.before_removal = hook

    async def unrotated_logs(self, container_ids: Collection[str]) -> Mapping[str, int | None]:
        return await self._logs.unrotated(container_ids)

    async def changed_directories(
        self, container_id: str, within_s: float, ignored: Collection[str]
    ) -> list[str] | None:
        from gary.runtime.linux.writable_layer import changed_directories

        detail = self._inventory.details.get(container_id)
        if detail is None or not is_in_container(detail.pid, container_id, self._proc):
            return None
        return await asyncio.to_thread(
            changed_directories, self._proc / str(detail.pid), time.time() - within_s, ignored
        )

    async def databases(self, container_id: str) -> tuple[Database, ...]:
        from gary.runtime.layer_files import layer_files
        from gary.runtime.linux.writable_layer import written_files

        detail, files = self._inventory.details.get(container_id), None
        if detail is not None and is_in_container(detail.pid, container_id, self._proc):
            with contextlib.suppress(PermissionError, FileNotFoundError, ProcessLookupError):  # The engine can tell.
                files = await asyncio.to_thread(written_files, self._proc / str(detail.pid))
        if files is None:
            return (await self.projects().files_in_layer(container_id)).databases
        return (await asyncio.to_thread(layer_files, files, ())).databases

    async def usage(self, container_ids: Collection[str]) -> Mapping[str, Usage]:
        return await self._inventory.read_each(container_ids, "stats", {"stream": 0, "one-shot": 1}, stats.usage_of)

    def changes(self) -> AsyncGenerator[None, None]:
        return self._events.changes()

    async def close(self) -> None:
        self._images.close()
        await self._pulls.close()
        await self._connection.close()
