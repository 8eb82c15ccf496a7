"""IO requests about the containers and volumes that an application has outside Gary. They are loaded on first use."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from gary.core.io.io_requests import ProjectRequest
from gary.core.volumes.path_search import Search
from gary.runtime.base import VolumeLabels
from gary.runtime.other_containers import EngineSurvey, LayerFiles
from gary.spec import Service
from gary.volumes.base import DataMount
from gary.volumes.replication.snapshots import Store


@dataclass(frozen=True, slots=True)
class SurveyEngine(ProjectRequest[EngineSurvey]):
    """Request to list all containers and named volumes of this host's engine."""


@dataclass(frozen=True, slots=True)
class FindLayerFiles(ProjectRequest[Mapping[str, LayerFiles]]):
    """Request to find what each container of Compose's ``project`` has written outside its mounts, by its ID."""

    project: str


@dataclass(frozen=True, slots=True)
class DataUsage:
    """The disk usage of a volume or path. Unless it ``is_complete``, the size and the times may be higher.

    ``written_s``: the newest modification time, which a copy keeps. ``changed_s``: the last change on this disk.
    ``deployment``: the one for which Gary has created the volume. ``is_shared``: it is on network storage.
    """

    size_bytes: int = 0
    written_s: float = 0.0
    changed_s: float = 0.0
    is_complete: bool = False
    deployment: str = ""
    is_shared: bool = False


@dataclass(frozen=True, slots=True)
class InspectedData:
    """``ordinary``: the volumes and paths that are not empty, by name. ``stored``: the live data of each store."""

    ordinary: Mapping[str, DataUsage]
    stored: Mapping[Store, Mapping[DataMount, DataUsage]]


@dataclass(frozen=True, slots=True)
class InspectData(ProjectRequest[InspectedData]):
    """Request to find data, and to measure it for at most ``limit_s``.

    ``volumes``: hashes of their names, with the salt of ``paths``. ``stores``: open ones, with their paths.
    """

    paths: Search
    volumes: frozenset[str]
    stores: Mapping[Store, str]
    limit_s: float


@dataclass(frozen=True, slots=True)
class AdoptVolumes(ProjectRequest[None]):
    """Request to give existing anonymous volumes to slots. ``volumes`` has their names by slot and mount path."""

    application: str
    volumes: Mapping[VolumeLabels, Mapping[str, str]]


@dataclass(frozen=True, slots=True)
class StopOthers(ProjectRequest[None]):
    """Request to stop containers of Compose so that a reboot does not start them. They are not removed.

    ``containers`` has the service of each one, by ID.
    """

    containers: Mapping[str, Service]


@dataclass(frozen=True, slots=True)
class RemoveNetworks(ProjectRequest[None]):
    """Request to remove those networks of Compose's ``project`` that overlap one of ``subnets``."""

    project: str
    subnets: tuple[str, ...]
