"""The data that services have written on one simulated host. It is represented by the runs that wrote it."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Final, NamedTuple

from gary.core.data_requests import OfferData, PrepareCopy
from gary.data.base import DataKind, DataMount
from gary.identity import DeploymentId, Slot
from gary.runtime.base import StartRequest, volume_name
from gary.spec import Mount, MountType


class Run(NamedTuple):
    """One run of a container that could write to a volume or path."""

    host: str
    slot: Slot
    started_s: float


TORN: Final = Run("", "", 0.0)
"""Marks a copy that was taken while a container could write."""

Contents = tuple[Run, ...]


@dataclass(eq=False)
class Staged:
    """The staging area of one copy. ``imprints``: the content hashes of its paths, as in ``Files.own``."""

    request: PrepareCopy
    contents: dict[str, Contents] = field(default_factory=dict)
    imprints: dict[str, str] = field(default_factory=dict)


@dataclass(eq=False)
class HostData:
    """The volumes and writable paths of one host, by the name that ``key_of`` gives them.

    - ``owners``: the deployment for which each was created. ``users``: what each container mounts, by container name.
    - ``staged``: the copies that this host is receiving. ``offers``: its tickets, each with the agent's ``life``.
    - ``received``: for data that a switch has put in place, the ID of the copy. ``set_aside``: what it replaced.
    - ``held``: the slots whose volumes may stay protected from a prune, with their deployments.
    """

    contents: dict[str, Contents] = field(default_factory=dict)
    owners: dict[str, DeploymentId] = field(default_factory=dict)
    users: dict[str, frozenset[str]] = field(default_factory=dict)
    staged: dict[str, Staged] = field(default_factory=dict)
    offers: dict[str, tuple[OfferData, int]] = field(default_factory=dict)
    received: dict[str, str] = field(default_factory=dict)
    set_aside: list[Contents] = field(default_factory=list)
    held: frozenset[tuple[str, str]] = frozenset()

    def started(self, request: StartRequest, run: Run) -> None:
        """Record that a container has started, and may write to its writable mounts from now on."""
        if not request.service.mounts:
            return
        self.users[request.name] = frozenset(mount_key(request, mount) for mount in request.service.mounts)
        for key in written_keys(request):
            self.contents[key] = (*self.contents.get(key, ()), run)
            self.owners.setdefault(key, request.labels.deployment)


def key_of(deployment: DeploymentId, mount: DataMount) -> str:
    return f"{deployment}:{mount.slot}:{mount.name}" if mount.kind is DataKind.ANONYMOUS else mount.name


def mount_key(request: StartRequest, mount: Mount) -> str:
    name = mount.source if mount.type is MountType.BIND else volume_name(request.application, mount)
    return name or key_of(request.labels.deployment, DataMount(DataKind.ANONYMOUS, mount.target, request.labels.slot))


def written_keys(request: StartRequest) -> list[str]:
    mounts = (mount for mount in request.service.mounts if not mount.read_only and mount.type is not MountType.TMPFS)
    return sorted({mount_key(request, mount) for mount in mounts})
