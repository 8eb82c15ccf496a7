"""Execute the core's requests about this host's volumes, containers and resources."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from pathlib import Path

from gary.core.host.host_checks import StartCanary
from gary.core.io.fence_requests import FreezeContainer
from gary.core.io.io_requests import (
    DiskFacts,
    FindDatabases,
    FindKeptState,
    FindOutsideWrites,
    InspectDisk,
    IoFailure,
    ListVolumes,
    MeasureLogs,
    MeasureUsage,
    RemoveVolume,
    UsageSeen,
    VolumesSeen,
)
from gary.daemon.containers.memory_watch import MemoryWatch
from gary.daemon.host.host_diagnostics import inspect_disk
from gary.daemon.io_failures import fails_with
from gary.model.identity import NodeId
from gary.runtime.base import (
    CheckedRuntime,
    ContainerRuntime,
    Database,
    DatabaseRuntime,
    FreezingRuntime,
    LayeredRuntime,
    LogFileRuntime,
    SuspendingRuntime,
    Volume,
    VolumeRuntime,
)
from gary.runtime.errors import EngineUnavailable, RuntimeFailure
from gary.storage.kept_state import delete_kept_state, kept_until_s

_handler = fails_with(RuntimeFailure)


class HostResources:
    def __init__(self, node: NodeId, state_dir: Path, runtimes: Mapping[str, ContainerRuntime]) -> None:
        self.memory = MemoryWatch(runtimes)
        self._node = node
        self._state_dir = state_dir
        self._runtimes = runtimes

    async def inspect_disk(self, request: InspectDisk) -> DiskFacts:
        return await asyncio.to_thread(inspect_disk, self._state_dir)

    @fails_with(OSError)
    async def find_kept_state(self, request: FindKeptState) -> float | None:
        if request.deletes:
            await asyncio.to_thread(delete_kept_state, self._state_dir)
        return await asyncio.to_thread(kept_until_s, self._state_dir)

    async def list_volumes(self, request: ListVolumes) -> VolumesSeen:
        found: dict[str, Sequence[Volume]] = {}
        failures: dict[str, str] = {}
        for name, runtime in self._runtimes.items():
            if isinstance(runtime, VolumeRuntime):
                try:
                    found[name] = await runtime.volumes(with_sizes=request.with_sizes)
                except RuntimeFailure as error:
                    failures[name] = str(error)
        return VolumesSeen(found, failures)

    @_handler
    async def remove_volume(self, request: RemoveVolume) -> None:
        runtime = self._runtimes[request.runtime]
        assert isinstance(runtime, VolumeRuntime)
        await runtime.remove_volume(request.name)

    @_handler
    async def measure_usage(self, request: MeasureUsage) -> UsageSeen:
        from gary.daemon.containers.usage import measure_usage

        return await measure_usage(self._runtimes, request.containers, self._state_dir)

    @_handler
    async def measure_logs(self, request: MeasureLogs) -> dict[str, int | None]:
        sizes: dict[str, int | None] = {}
        for name, ids in request.containers.items():
            if isinstance(runtime := self._runtimes[name], LogFileRuntime):
                sizes |= await runtime.unrotated_logs(ids)
        return sizes

    @fails_with(OSError)
    async def find_outside_writes(self, request: FindOutsideWrites) -> list[str] | IoFailure:
        runtime, found = self._runtimes[request.runtime], None
        if isinstance(runtime, LayeredRuntime):
            found = await runtime.changed_directories(request.container_id, request.within_s, request.ignored)
        return IoFailure("the agent sees no overlay file system of the container") if found is None else found

    @fails_with(RuntimeFailure, OSError)
    async def find_databases(self, request: FindDatabases) -> dict[str, tuple[Database, ...]]:
        runtime = self._runtimes[request.runtime]
        if not isinstance(runtime, DatabaseRuntime):
            return dict.fromkeys(request.container_ids, ())
        return {id: await runtime.databases(id) for id in request.container_ids}

    @_handler
    async def freeze(self, request: FreezeContainer) -> bool:
        runtime = self._runtimes[request.runtime]
        if request.only_suspension:
            if not isinstance(runtime, SuspendingRuntime):
                return True
            return await runtime.set_suspended(request.container_id, is_suspended=request.is_frozen)
        if not isinstance(runtime, FreezingRuntime):
            return False
        return await runtime.set_frozen(request.container_id, is_frozen=request.is_frozen)

    @fails_with(EngineUnavailable)
    async def start_canary(self, request: StartCanary) -> str:
        runtime: object = self._runtimes.get("docker")
        if not isinstance(runtime, CheckedRuntime):
            return ""
        return await runtime.start_canary(f"gary-canary-{self._node[:12]}")
