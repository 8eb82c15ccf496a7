"""The data that services have written on one simulated host. It is represented by the runs that wrote it."""

from __future__ import annotations

import math
import re
from collections import Counter
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from gary.core.io.data_requests import OfferData, PrepareCopy
from gary.core.io.snapshot_requests import OfferSnapshot
from gary.model.identity import DeploymentId, Slot
from gary.runtime.base import StartRequest, volume_name
from gary.spec import Mount, MountType
from gary.spec.host_data import host_path_of, is_within, source_of
from gary.volumes.base import DataKind, DataMount
from gary.volumes.replication.snapshots import HeldSnapshot, Store, StoredSnapshot

_HOST_FILE: Final = re.compile(r"/(dev|proc|sys|run|var/run|var/log)(/.*)?|/etc/(localtime|timezone)|/.*\.sock|/")


class Run(NamedTuple):
    """One run of a container that could write to a volume or path. It writes all the time.

    ``until_s``: the data lacks the run's later writes, because it comes from a snapshot that was taken then.
    """

    host: str
    slot: Slot
    started_s: float
    until_s: float = math.inf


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
class Tree:
    """The live data of a store, or one snapshot. ``imprints``: the content hashes of its paths, as in ``Files.own``."""

    contents: dict[str, Contents] = field(default_factory=dict)
    imprints: dict[str, str] = field(default_factory=dict)


@dataclass(eq=False)
class SimulatedStore:
    """One group's store. ``opened_in``: the ``life`` of the last agent that has opened it."""

    live: Tree | None = None
    snapshots: dict[str, tuple[StoredSnapshot, Tree]] = field(default_factory=dict)
    opened_in: int = 0


@dataclass(eq=False)
class HostData:
    """The volumes and writable paths of one host, by the name that ``key_of`` gives them.

    - ``owners``: the deployment for which each was created. ``users``: what each container mounts, by container name.
    - ``staged``: the copies that this host is receiving. ``offers``: its tickets, each with the agent's ``life``.
    - ``preparing``: the copies for which a staging area was requested, and that have not been dropped since.
    - ``received``: for data that a switch has put in place, the ID of the copy. ``set_aside``: what it replaced.
    - ``held``: the slots whose volumes may stay protected from a prune, with their deployments.
    - ``stores``: the replicated data. ``snapshot_offers``: its tickets, each with the agent's ``life``.
    - ``replaced``: how often each has become another directory. ``disks``: the paths that are mount points.
    - ``requests``: the request with which each container was created, and ``runs``: its latest run, by container ID.
    """

    contents: dict[str, Contents] = field(default_factory=dict)
    owners: dict[str, DeploymentId] = field(default_factory=dict)
    users: dict[str, frozenset[str]] = field(default_factory=dict)
    staged: dict[str, Staged] = field(default_factory=dict)
    preparing: set[str] = field(default_factory=set)
    offers: dict[str, tuple[OfferData, int]] = field(default_factory=dict)
    received: dict[str, str] = field(default_factory=dict)
    set_aside: list[Contents] = field(default_factory=list)
    held: frozenset[tuple[str, str]] = frozenset()
    stores: dict[Store, SimulatedStore] = field(default_factory=dict)
    snapshot_offers: dict[str, tuple[OfferSnapshot, int]] = field(default_factory=dict)
    requests: dict[str, StartRequest] = field(default_factory=dict)
    runs: dict[str, Run] = field(default_factory=dict)
    replaced: Counter[str] = field(default_factory=Counter)
    disks: set[str] = field(default_factory=set)
    is_short_of_space: bool = False
    """The stores cannot grow, but are not full."""

    def live(self, store: Store) -> Tree | None:
        return self.stores[store].live if store in self.stores else None

    def contents_in(self, snapshot: HeldSnapshot | None) -> dict[str, Contents]:
        """Return what a snapshot has, which is nothing once it is deleted, or else this host's own data."""
        if snapshot is None:
            return self.contents
        found = self.stores.get(snapshot.store, SimulatedStore()).snapshots.get(snapshot.name)
        return {} if found is None else found[1].contents

    def contents_for(self, request: StartRequest, key: str) -> dict[str, Contents]:
        """Return the place that has ``key`` for a container of ``request``: a store's live data, or this host's own."""
        if request.replicated is None or key not in replicated_keys(request):
            return self.contents
        live = self.live(request.replicated.store)
        assert live is not None
        return live.contents

    def started(self, container_id: str, run: Run, *, writes_anonymous: bool = True) -> None:
        """Record that a container has started, and may write to its writable mounts from now on."""
        request, self.runs[container_id] = self.requests[container_id], run
        if not request.service.mounts:
            return
        keys = frozenset(mount_key(request, mount) for mount in request.service.mounts)
        self.users[request.name] = keys.difference(replicated_keys(request))
        for key in written_keys(request):
            contents = self.contents_for(request, key)
            is_written = writes_anonymous or not key.startswith(f"{request.labels.deployment}:")
            contents[key] = (*contents.get(key, ()), *[run] * is_written)
            self.owners.setdefault(key, request.labels.deployment)


def key_of(deployment: DeploymentId, mount: DataMount) -> str:
    return f"{deployment}:{mount.slot}:{mount.name}" if mount.kind is DataKind.ANONYMOUS else mount.name


def mount_key(request: StartRequest, mount: Mount) -> str:
    name = host_path_of(mount) or volume_name(request.application, mount)
    return name or key_of(request.labels.deployment, DataMount(DataKind.ANONYMOUS, mount.target, request.labels.slot))


def replicated_keys(request: StartRequest) -> list[str]:
    """Return the mounts that the container gets from a store's live data."""
    if request.replicated is None:
        return []
    id = request.labels.deployment
    roots = [key_of(id, mount) for mount in request.replicated.mounts]
    keys = {mount_key(request, mount) for mount in request.service.mounts if mount.type is not MountType.TMPFS}
    return sorted(key for key in keys if key.startswith(f"{id}:") or any(is_within(key, root) for root in roots))


def written_keys(request: StartRequest) -> list[str]:
    """Return the mounts to which the container writes data that it must find again."""
    service = request.service
    mounts = (mount for mount in service.mounts if not mount.read_only and mount.type is not MountType.TMPFS)
    own = (m for m in mounts if m.target not in service.exclude_data and source_of(m) not in service.same_everywhere)
    return sorted({mount_key(request, mount) for mount in own if not _HOST_FILE.fullmatch(mount.source)})
