"""IO requests for the data of drills. Each may fail, with a reason that can be shown to users."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from gary.core.io.base import IoRequest
from gary.model.identity import DeploymentId
from gary.spec.drills import Drill
from gary.volumes.base import DataMount
from gary.volumes.replication.snapshots import HeldSnapshot


@dataclass(frozen=True, slots=True)
class DrillDisk:
    """``free_bytes``: the space for volumes, less the host's reserve. ``volumes``: those of the deployment."""

    free_bytes: int
    volumes: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class InspectDrillDisk(IoRequest[DrillDisk]):
    """Request to measure the free space, and to list the volumes of ``deployment`` if that is given."""

    deployment: DeploymentId = ""


@dataclass(frozen=True, slots=True)
class CopyFromSnapshots(IoRequest[None]):
    """Request to fill the staging area that a ``PrepareCopy`` with the job's ID has created. ``EndJob`` ends it.

    ``sources`` has the snapshot of each mount, and the mount in it. It fails if a snapshot is deleted meanwhile.
    """

    job: str
    sources: Mapping[DataMount, tuple[HeldSnapshot, DataMount]]


@dataclass(frozen=True, slots=True)
class DeleteDrillData(IoRequest[None]):
    """Request to delete the volumes that were created for ``deployment``, and the paths that ``drill`` owns.

    It fails while the deployment has a staging area, or a container mounts one of the volumes. It may be repeated.
    """

    deployment: DeploymentId
    drill: Drill
