"""IO requests that read and write a restic repository. Each may take hours, or fail with a reason for users.

Requests belong to a *job*, which ``EndJob`` ends. A job's programs also end with the agent.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import Enum, auto

from gary.core.io.base import IoRequest
from gary.core.io.data_requests import DataOwner
from gary.model.identity import DeploymentId, Slot
from gary.spec import DumpRecipe, Port
from gary.spec.repositories import Repository
from gary.transfer.base import Content
from gary.volumes.base import DataMount, FoundData
from gary.volumes.replication.snapshots import HeldSnapshot


@dataclass(frozen=True, slots=True)
class Access:
    """The job of a request, and the application for which it uses ``repository``."""

    job: str
    deployment: DeploymentId
    application: str
    repository: Repository


@dataclass(frozen=True, slots=True)
class ResticSnapshot:
    """A restic snapshot, with its full ID. ``time_s``: the Unix time on the host that made it."""

    id: str
    tags: tuple[str, ...]
    time_s: int | None = None


@dataclass(frozen=True, slots=True)
class Saved:
    """A new snapshot. Before restic 0.15, ``snapshot`` is only the beginning of its ID."""

    snapshot: str
    size_bytes: int = 0


class Reading(Enum):
    """How data is read. All but ``FIRST`` read every file, because size and time do not reveal every change."""

    FIRST = auto()
    """Services write meanwhile. The snapshot only serves to shorten a later one, so files may vanish."""
    LIVE = auto()
    """No service is stopped. Unless the data is read from a snapshot, a file that vanishes is no error."""
    STOPPED = auto()
    """It is an error if a running container can write to the data, unless its service allows live copies."""


@dataclass(frozen=True, slots=True)
class ListSnapshots(IoRequest[tuple[ResticSnapshot, ...]]):
    """Request to list Gary's snapshots. With ``may_create``, the repository is created if restic finds none."""

    access: Access
    may_create: bool = False


@dataclass(frozen=True, slots=True)
class HasRepository(IoRequest[bool]):
    """Request to open the repository. The result is False only if the backend answers that there is none."""

    access: Access


@dataclass(frozen=True, slots=True)
class CheckRepository(IoRequest[str]):
    """Request to check the repository's structure, and to read one of ``subsets`` parts of its data, counted from 1.

    The result describes the damage, and is empty if there is none.
    """

    access: Access
    subset: int = 1
    subsets: int = 1


@dataclass(frozen=True, slots=True)
class SaveData(IoRequest[Saved]):
    """Request to save a volume, directory or file. ``path`` is its path in the snapshot, and ends with ``/data``.

    It waits for a locked repository, but only briefly if services are stopped. Replicated data is read from
    ``snapshot``. An entry whose relative path begins with one of ``excluded`` is left out. So with an empty prefix,
    only the directory itself is saved, with its owner and mode.
    """

    access: Access
    tags: tuple[str, ...]
    path: str
    owner: DataOwner
    data: FoundData
    reading: Reading
    snapshot: HeldSnapshot | None = None
    excluded: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class DatabaseFiles:
    """Where a database's files are in its container, as prefixes of paths without symbolic links.

    ``data``: what its dump replaces. ``transient``: sockets and lock files. ``targets``: each mount's real path.
    """

    data: tuple[str, ...]
    transient: tuple[str, ...]
    targets: Mapping[str, str]


@dataclass(frozen=True, slots=True)
class LocateDatabase(IoRequest[DatabaseFiles]):
    """Request to ask the server in a container where its files are. ``targets``: the paths of all its mounts."""

    job: str
    container: str
    recipe: DumpRecipe
    targets: tuple[str, ...]
    confidential: tuple[str, ...] = field(default=(), repr=False)


@dataclass(frozen=True, slots=True)
class SaveDump(IoRequest[Saved]):
    """Request to save the output of ``command`` in a container. It fails unless the command prints and succeeds."""

    access: Access
    tags: tuple[str, ...]
    path: str
    container: str
    command: tuple[str, ...] | DumpRecipe = field(repr=False)
    confidential: tuple[str, ...] = field(default=(), repr=False)
    """The values that an error must not show, besides the command's arguments."""


@dataclass(frozen=True, slots=True)
class SaveContent(IoRequest[Saved]):
    """Request to save images and uploaded files. It fails unless the content store has all of them."""

    access: Access
    tags: tuple[str, ...]
    contents: tuple[Content, ...]


@dataclass(frozen=True, slots=True)
class SaveManifest(IoRequest[Saved]):
    access: Access
    tags: tuple[str, ...]
    manifest: bytes = field(repr=False)


@dataclass(frozen=True, slots=True)
class ForgetSnapshots(IoRequest[None]):
    """Request to remove the snapshots with these full IDs, and the data that only they use."""

    access: Access
    snapshots: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class ReadManifest(IoRequest[bytes]):
    access: Access
    snapshot: str


@dataclass(frozen=True, slots=True)
class RestoreContent(IoRequest[None]):
    """Request to put ``contents`` into the content store, durably, from the snapshot of a ``SaveContent``."""

    access: Access
    snapshot: str
    contents: tuple[Content, ...]


@dataclass(frozen=True, slots=True)
class RestoreData(IoRequest[None]):
    """Request to fill the staging area that a ``PrepareCopy`` with the job's ID has created, and to flush it to disk.

    ``sources`` has the snapshot of each mount, and the path in it. What an earlier attempt has staged is deleted.
    """

    access: Access
    sources: Mapping[DataMount, tuple[str, str]]


@dataclass(frozen=True, slots=True)
class LoadDump(IoRequest[None]):
    """Request to feed ``path`` in a snapshot to ``command`` in a container, which must read all of it and succeed.

    The mounts of ``slot``, whose container it is, are then flushed to disk.
    """

    access: Access
    snapshot: str
    path: str
    container: str
    command: tuple[str, ...] | DumpRecipe = field(repr=False)
    slot: Slot
    confidential: tuple[str, ...] = field(default=(), repr=False)


@dataclass(frozen=True, slots=True)
class ClosedContainer:
    """A container that only the IPv4 addresses ``admitted`` may connect to. It need not exist yet.

    ``addresses`` and ``gateways``: those in its private networks. ``is_on_host``: it uses the host's network.
    ``ipv6_addresses``: those that it has, or would have by its engine's default.
    """

    addresses: tuple[str, ...]
    gateways: tuple[str, ...]
    admitted: tuple[str, ...]
    ports: tuple[Port, ...]
    is_on_host: bool
    ipv6_addresses: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class KeepClientsOut(IoRequest[None]):
    """Request to close exactly these containers of a deployment, until the next such request or a reboot."""

    deployment: DeploymentId
    closed: tuple[ClosedContainer, ...]


@dataclass(frozen=True, slots=True)
class RunCheck(IoRequest[str]):
    """Request to run ``command`` in a container, which must succeed. The result is the start of its standard output."""

    job: str
    container: str
    command: tuple[str, ...] = field(repr=False)


@dataclass(frozen=True, slots=True)
class MeasureJob(IoRequest[int]):
    """Request for the percentage that the job's running requests have done, or 0. It is quick and never fails."""

    job: str


@dataclass(frozen=True, slots=True)
class EndJob(IoRequest[None]):
    """Request to make the job's running requests fail, and to delete its temporary files. It never fails."""

    job: str
