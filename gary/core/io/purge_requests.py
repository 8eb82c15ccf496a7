"""IO requests for ``gary remove --volumes``. Each may fail, with a reason that can be shown to users."""

from __future__ import annotations

from dataclasses import dataclass

from gary.core.io.base import IoRequest
from gary.model.identity import DeploymentId


@dataclass(frozen=True, slots=True)
class CreatedData:
    """A volume that Gary has created for ``application``, or the path of that application's directory.

    ``has_driver``: the volume's data may be on another machine. ``user``: a container that mounts it, and is not the
    application's.
    """

    name: str
    application: str
    is_anonymous: bool = False
    has_driver: bool = False
    user: str = ""


@dataclass(frozen=True, slots=True)
class ListCreatedData(IoRequest[tuple[CreatedData, ...]]):
    """Request to list the volumes that have the labels of ``deployment``, and the directories of all applications."""

    deployment: DeploymentId


@dataclass(frozen=True, slots=True)
class DeleteCreatedData(IoRequest[None]):
    """Request to delete listed volumes and directories. It may be repeated.

    It fails while the deployment has a staging area, or a container mounts one of the volumes.
    """

    deployment: DeploymentId
    names: tuple[str, ...]
