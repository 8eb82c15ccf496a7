"""IO requests for replicated data. Each may fail, with a reason that can be shown to users.

A request that changes a store answers once the change is durable, with the store's new contents. Every request may be
repeated, also after the agent or the host has crashed. The core sends one at a time for each store, except for
``OfferSnapshot``, ``CheckStore`` and ``WatchStore``, and begins with ``OpenStore`` after each start of the agent.
"""

from __future__ import annotations

from dataclasses import dataclass

from gary.core.io.base import IoRequest
from gary.core.io.data_requests import DataOwner
from gary.transfer.base import Interruption, Source, Ticket
from gary.volumes.base import DataMount
from gary.volumes.replication.snapshots import (
    ListedStore,
    PulledSnapshot,
    ScrubCursor,
    ScrubStep,
    Store,
    StoreContents,
    WriteCheck,
)


@dataclass(frozen=True, slots=True)
class ListStores(IoRequest[tuple[ListedStore, ...]]):
    """Request to list all stores of this host, without mounting or changing any."""


@dataclass(frozen=True, slots=True)
class OpenStore(IoRequest[StoreContents]):
    """Request to create and mount the store if necessary, to grow it if it is getting full, and to list it.

    It fails, and names the cause, if this host cannot keep snapshots. The home node repeats it every few seconds while
    the data changes, so it starts no program when there is nothing to do. ``size_bytes``: the space to reserve while
    it has live data.
    """

    store: Store
    size_bytes: int = 0


@dataclass(frozen=True, slots=True)
class CheckStore(IoRequest[WriteCheck]):
    """Request to write a block through to the store's disk. ``OpenStore`` reports a store that is full or missing."""

    store: Store


@dataclass(frozen=True, slots=True)
class WatchStore(IoRequest[bool]):
    """Request to answer True as soon as the live data may differ from the snapshot ``name``.

    False means that it was still the same at least ``duration_s`` after the request.
    """

    store: Store
    name: str
    duration_s: float


@dataclass(frozen=True, slots=True)
class CloseStore(IoRequest[None]):
    """Request to unmount the store's image if it has failed. After an IO error, btrfs needs a new mount to write."""

    store: Store


@dataclass(frozen=True, slots=True)
class ReleaseStores(IoRequest[None]):
    """Request to unmount the image of a removed application, if it is mounted. Later requests wait for this one."""

    deployment: str


@dataclass(frozen=True, slots=True)
class ReserveSpace(IoRequest[StoreContents]):
    """Request to check, while the services still run, that ``ImportData`` can work, and to make room for it."""

    store: Store
    owner: DataOwner
    mounts: tuple[DataMount, ...]


@dataclass(frozen=True, slots=True)
class ImportData(IoRequest[StoreContents]):
    """Request to create the live data from this host's ordinary volumes and paths, and to set those aside.

    It covers ``mounts`` and the anonymous volumes of the owner's slots. A mount that this host lacks is left out. A
    mount that the live data already has is replaced if the host also has an ordinary one. No container uses the data.
    """

    store: Store
    owner: DataOwner
    mounts: tuple[DataMount, ...]


@dataclass(frozen=True, slots=True)
class ExportData(IoRequest[StoreContents]):
    """Request to copy each mount of the live data to its ordinary volume or path. No container uses the data.

    What is there is set aside. The live data stays as it is. ``owner`` lacks the services that were removed.

    The live data may come from another host, so its records are not trusted. ``owned`` names what the export may
    replace: volumes, paths, and ``anonymous_volumes_of`` slots. It fails if the live data has any other mount,
    unless that becomes a new volume of the application.

    ``kept`` names, in the same way, the ordinary data that stays in place. Its counterpart is exported beside it, under
    the name of data that was set aside.
    """

    store: Store
    owner: DataOwner
    owned: frozenset[str] = frozenset()
    kept: frozenset[str] = frozenset()


@dataclass(frozen=True, slots=True)
class ExportedData:
    """The ordinary volume or path of ``mount``. ``volume`` is the engine's name, and ``beside`` that of ``Mount``.

    ``earlier``: the volumes or paths that keep what an import or export has found in its place.
    """

    mount: DataMount
    volume: str = ""
    beside: str = ""
    earlier: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class FindExported(IoRequest[tuple[ExportedData, ...]]):
    """Request for the ordinary volumes and paths that this host has for the mounts in the snapshot ``name``."""

    store: Store
    owner: DataOwner
    name: str


def anonymous_volumes_of(slot: str) -> str:
    """Return a name for all of them that no volume or path can have."""
    return f"anonymous:{slot}"


@dataclass(frozen=True, slots=True)
class TakeSnapshot(IoRequest[StoreContents]):
    """Request for a crash-consistent snapshot of the live data, unless one with this name exists.

    It fails if the snapshot would be incomplete. ``is_routine``: nothing waits for it, so it may defragment first.
    ``may_use_reserve``: it is taken even on a full disk, because it frees space or lets the services leave.
    """

    store: Store
    name: str
    note: str
    is_routine: bool = False
    may_use_reserve: bool = False


@dataclass(frozen=True, slots=True)
class StartFromSnapshot(IoRequest[StoreContents]):
    """Request to replace the live data, if any, with a writable copy of a snapshot. No container uses the data."""

    store: Store
    name: str


@dataclass(frozen=True, slots=True)
class DiscardLiveData(IoRequest[StoreContents]):
    """Request to delete the live data, of which the core has taken a snapshot. No container uses the data."""

    store: Store


@dataclass(frozen=True, slots=True)
class DeleteSnapshots(IoRequest[StoreContents]):
    """Request to delete snapshots. One that is being sent stays, and that is no failure. A crash may undo it."""

    store: Store
    names: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class RemoveStore(IoRequest[None]):
    """Request to remove a store and free its disk space. It fails if the store has snapshots or live data."""

    store: Store


@dataclass(frozen=True, slots=True)
class OfferSnapshot(IoRequest[Ticket]):
    """Request for a ticket with which a member may read the snapshot ``name``, and nothing else.

    ``parent``: a snapshot that both hosts have, so that only the differences are sent, or an empty string.
    ``ticket_owner`` names the ticket in ``RevokeTickets``.
    """

    store: Store
    name: str
    parent: str
    ticket_owner: str


@dataclass(frozen=True, slots=True)
class PullSnapshot(IoRequest[PulledSnapshot | Interruption]):
    """Request to receive the snapshot that ``source`` has offered. A failure leaves the store as it was.

    ``size_bytes``: the approximate space that it needs. It is interrupted within seconds if the source stops answering,
    and the store's next pull continues it if that is for the same ``name`` and ``parent``.
    ``shared_bytes``: what it may need in addition, because ``btrfs send`` does not keep every reflink.
    A damaged snapshot with the same name is replaced.
    """

    store: Store
    name: str
    parent: str
    source: Source
    size_bytes: int
    shared_bytes: int = 0


@dataclass(frozen=True, slots=True)
class ScrubSnapshot(IoRequest[ScrubStep]):
    """Request to verify a small part of a snapshot on the disk, and to record a result in the store's ``Integrity``.

    ``now_s``: the Unix time to record.
    ``is_newest``: the result also applies to the live data, and damage also to all other snapshots.
    """

    store: Store
    name: str
    cursor: ScrubCursor
    now_s: float
    is_newest: bool = True


SnapshotRequest = (
    OpenStore
    | CheckStore
    | WatchStore
    | CloseStore
    | ReserveSpace
    | ImportData
    | ExportData
    | TakeSnapshot
    | StartFromSnapshot
    | DiscardLiveData
    | DeleteSnapshots
    | RemoveStore
    | OfferSnapshot
    | PullSnapshot
    | ScrubSnapshot
)
