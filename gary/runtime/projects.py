"""The optional interface of a runtime whose engine may also run projects of Docker Compose."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Protocol, runtime_checkable

from gary.runtime.base import VolumeLabels
from gary.runtime.other_containers import EngineSurvey, LayerFiles
from gary.spec import Mount, Service
from gary.volumes.base import DataMount


@dataclass(frozen=True, slots=True)
class VolumePath:
    """Where a volume is on the engine's host, or where it would be."""

    path: str
    exists: bool = True
    anonymous_name: str = ""


class Projects(Protocol):
    """The containers and volumes of one engine, whoever has created them. Methods raise ``EngineUnavailable``."""

    async def survey(self) -> EngineSurvey:
        """Return all containers, running or not, and all named volumes."""

    async def layer_files(self, project: str) -> Mapping[str, LayerFiles]:
        """Return the files outside the mounts of each container that Compose has created for ``project``, by ID."""

    async def locate(
        self, application: str, names: Sequence[str], anonymous: Mapping[VolumeLabels, Mapping[str, str]]
    ) -> Mapping[DataMount, VolumePath]:
        """Find named volumes, and the anonymous ones that each slot's next container would get.

        Those with a driver or driver options are left out. ``anonymous`` has the volumes that the slots had before, by
        mount path. One that has lost the record of its ``adopt`` is adopted again.
        """

    async def volume_directories(self) -> Mapping[str, tuple[str, str]]:
        """Return each plain volume's directory on this host, and the ID of the deployment in its labels, by name."""

    async def check_no_instance(self, application: str, service: str, mounts: Sequence[Mount]) -> None:
        """Raise ``StartRefused`` if Compose or Swarm runs ``service`` on the data of one of ``mounts``."""

    async def adopt(self, slot: VolumeLabels, application: str, volumes: Mapping[str, str]) -> None:
        """Let the later containers of ``slot`` use these anonymous volumes, which are given by mount path."""

    async def stop(self, container_id: str, service: Service) -> None:
        """Stop a container as Compose would, and keep it stopped after a reboot. Raises ``StopFailed``."""

    async def remove_networks(self, project: str, subnets: Sequence[str]) -> None:
        """Remove the networks that Compose has created for ``project``, if they overlap one of ``subnets``."""


@runtime_checkable
class ProjectRuntime(Protocol):
    """Optional interface for a runtime that Gary can take projects over on. Test for it with ``isinstance``."""

    def projects(self) -> Projects:
        """Return the access to the engine's other containers."""
