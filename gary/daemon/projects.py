"""Execute the core's requests about containers and volumes outside Gary (``gary.core.io.project_requests``)."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from typing import Any

from gary.core.io.io_requests import ProjectRequest
from gary.core.io.project_requests import AdoptVolumes, RemoveNetworks, StopOthers
from gary.other_containers import EngineSurvey
from gary.runtime.base import ContainerRuntime
from gary.runtime.projects import ProjectRuntime


async def answer(request: ProjectRequest[Any], runtimes: Iterable[ContainerRuntime]) -> EngineSurvey | None:
    """Raises ``RuntimeFailure``. A host without a container engine has nothing to find."""
    projects = next((runtime.projects() for runtime in runtimes if isinstance(runtime, ProjectRuntime)), None)
    if projects is None:
        return EngineSurvey()
    match request:
        case AdoptVolumes(application, volumes):
            for slot, names in volumes.items():
                await projects.adopt(slot, application, names)
        case StopOthers(containers):
            stops = (projects.stop(id, service) for id, service in containers.items())
            for error in filter(None, await asyncio.gather(*stops, return_exceptions=True)):
                raise error
        case RemoveNetworks(project, subnets):
            await projects.remove_networks(project, subnets)
        case _:
            return await projects.survey()
    return None
