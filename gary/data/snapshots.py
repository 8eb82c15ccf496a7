"""Types that describe replicated data on one host, shared by the agent's core and the code that stores the data."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from gary.data.base import DataMount
from gary.identity import DeploymentId

HEADROOM_BYTES: Final = 2**30
"""The free space that even a small image should have, because a service may write this much between two checks."""
FULL_AFTER_GROWTH: Final = 0.6
"""An image grows until it has ``HEADROOM_BYTES`` free and is at most this full."""


@dataclass(frozen=True, slots=True, order=True)
class Store:
    """The place on a host that has one group's snapshots and, on the group's home node, its live data.

    ``group``: 16 hexadecimal digits. ``name``: the group's first slot, such as ``db/1``, for people.
    """

    deployment: DeploymentId
    application: str
    group: str
    name: str


@dataclass(frozen=True, slots=True)
class ReplicatedMounts:
    """Tells a container's start to use the live data of ``store`` for its anonymous volumes and for ``mounts``.

    ``mounts``: the named volumes and paths that the whole group writes. The container may use some of them, read-only
    too, or paths inside them.
    """

    store: Store
    mounts: tuple[DataMount, ...]


@dataclass(frozen=True, slots=True)
class StoredSnapshot:
    """A complete, read-only snapshot. All fields are the same on every host that has it.

    ``name``: at most 200 of the characters ``0-9a-f.-``. ``note``: text from the core, which the store does not read.
    ``size_bytes``: the approximate size of its files. ``written_bytes``: the approximate sum of the changes between
    all snapshots that led to it, so that the difference of two values estimates what the older snapshot occupies.
    """

    name: str
    note: str
    size_bytes: int = 0
    written_bytes: int = 0


@dataclass(frozen=True, slots=True)
class HeldSnapshot:
    """A snapshot on this host that a backup reads. The core does not delete it meanwhile."""

    store: Store
    name: str


@dataclass(frozen=True, slots=True)
class StoreContents:
    """What a store has, durably. Partial snapshots are never listed.

    ``path``: its directory, for people. ``write_error``: why it cannot be written to, or an empty string.
    ``is_short_of_space``: it should grow, and the host has no room for that.
    """

    path: str
    has_live_data: bool = False
    snapshots: tuple[StoredSnapshot, ...] = ()
    write_error: str = ""
    is_short_of_space: bool = False


@dataclass(frozen=True, slots=True)
class ListedStore:
    """A store on this host. If it is not ``is_mounted``, its live data and snapshots are unknown.

    ``image_bytes``: the size of the image, which an application's stores share, or 0 on the host's own btrfs.
    """

    store: Store
    path: str
    image_bytes: int
    is_mounted: bool
    has_live_data: bool
    snapshots: tuple[StoredSnapshot, ...]


@dataclass(frozen=True, slots=True)
class PulledSnapshot:
    """The store after a pull, and the bytes that crossed the network for it."""

    contents: StoreContents
    transferred_bytes: int
