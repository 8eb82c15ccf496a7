"""Execute the core's requests about containers and volumes outside Gary (``gary.core.io.project_requests``)."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Mapping

from gary.core.io.project_requests import (
    AdoptVolumes,
    FindLayerFiles,
    InspectData,
    InspectedData,
    RemoveNetworks,
    StopOthers,
    SurveyEngine,
)
from gary.daemon.io_failures import fails_with
from gary.runtime.base import ContainerRuntime
from gary.runtime.errors import RuntimeFailure
from gary.runtime.other_containers import EngineSurvey, LayerFiles
from gary.runtime.projects import ProjectRuntime
from gary.volumes.errors import DataError

_handler = fails_with(RuntimeFailure)


def _without_path(error: Exception) -> str:
    """The node that asks may not know the names of the files."""
    return str(error.strerror if isinstance(error, OSError) else error)


class HostProjects:
    """A host without a container engine has nothing to find or change."""

    def __init__(self, runtimes: Iterable[ContainerRuntime]) -> None:
        self._runtime = next((runtime for runtime in runtimes if isinstance(runtime, ProjectRuntime)), None)

    @_handler
    async def survey(self, request: SurveyEngine) -> EngineSurvey:
        return EngineSurvey() if self._runtime is None else await self._runtime.projects().survey()

    @_handler
    async def layer_files(self, request: FindLayerFiles) -> Mapping[str, LayerFiles]:
        return {} if self._runtime is None else await self._runtime.projects().layer_files(request.project)

    @fails_with(RuntimeFailure, DataError, OSError, describe=_without_path)
    async def inspect_data(self, request: InspectData) -> InspectedData:
        from gary.daemon.volumes.data_inspection import inspect_data

        volumes = await self._runtime.projects().volume_directories() if self._runtime and request.volumes else {}
        return await asyncio.to_thread(inspect_data, request, volumes)

    @_handler
    async def adopt_volumes(self, request: AdoptVolumes) -> None:
        if self._runtime is not None:
            projects = self._runtime.projects()
            for slot, names in request.volumes.items():
                await projects.adopt(slot, request.application, names)

    @_handler
    async def stop_others(self, request: StopOthers) -> None:
        if self._runtime is not None:
            projects = self._runtime.projects()
            stops = (projects.stop(id, service) for id, service in request.containers.items())
            for error in filter(None, await asyncio.gather(*stops, return_exceptions=True)):
                raise error

    @_handler
    async def remove_networks(self, request: RemoveNetworks) -> None:
        if self._runtime is not None:
            await self._runtime.projects().remove_networks(request.project, request.subnets)
