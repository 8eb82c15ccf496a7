"""The containers and volumes that Docker Compose has created on a simulated host."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field, replace
from typing import Any

from gary.core.io.io_requests import IoFailure, ProjectRequest
from gary.core.io.project_requests import AdoptVolumes, FindLayerFiles, RemoveNetworks, StopOthers
from gary.runtime.base import Database
from gary.runtime.layer_files import layer_files
from gary.runtime.other_containers import OtherAttachment, OtherContainer, OtherVolume

REQUEST_S = 0.005
STOP_S = 1.0


@dataclass(eq=False)
class Projects:
    """``stopped``: the names of the containers of each request to stop some. ``stop_error``: why such requests fail.

    ``adopted``: the anonymous volumes that each slot was given, by mount path.
    ``changed``: what ``docker diff`` lists for each container, by name. Those of Gary are listed by ID.
    """

    containers: list[OtherContainer] = field(default_factory=list)
    volumes: list[OtherVolume] = field(default_factory=list)
    attachments: list[OtherAttachment] = field(default_factory=list)
    stopped: list[set[str]] = field(default_factory=list)
    stop_error: str = ""
    adopted: dict[str, dict[str, str]] = field(default_factory=dict)
    changed: dict[str, list[str]] = field(default_factory=dict)

    def databases(self, ids: Iterable[str]) -> dict[str, tuple[Database, ...]]:
        return {id: layer_files(self.changed[id], ()).databases if id in self.changed else () for id in ids}

    def answer(self, request: ProjectRequest[Any]) -> tuple[float, object]:
        """Perform ``request``. Return how long that takes, and the result."""
        match request:
            case AdoptVolumes(_, volumes):
                self.adopted |= {owner.slot: dict(names) for owner, names in volumes.items()}
                return REQUEST_S, None
            case FindLayerFiles(project):
                return REQUEST_S, {
                    each.id: layer_files(self.changed.get(each.name, ()), (mount.target for mount in each.mounts))
                    for each in self.containers
                    if each.project == project
                }
            case RemoveNetworks():
                return REQUEST_S, None
            case StopOthers() if self.stop_error:
                return STOP_S, IoFailure(self.stop_error)
            case StopOthers(ids):
                self.stopped.append({each.name for each in self.containers if each.id in ids})
                self.containers = [
                    replace(each, is_running=False, starts_at_boot=False) if each.id in ids else each
                    for each in self.containers
                ]
                return STOP_S, None
        raise AssertionError(f"unknown request: {request}")
