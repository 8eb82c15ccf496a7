"""IO requests about the containers and volumes that an application has outside Gary. They are loaded on first use."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from gary.core.io.io_requests import ProjectRequest
from gary.runtime.base import VolumeLabels
from gary.runtime.other_containers import EngineSurvey
from gary.spec import Service


@dataclass(frozen=True, slots=True)
class SurveyEngine(ProjectRequest[EngineSurvey]):
    """Request to list all containers and named volumes of this host's engine."""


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
