"""Types that describe replicated data on one host, shared by the agent's core and the code that stores the data."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass, field, replace
from typing import Final, NamedTuple

from gary.model.identity import DeploymentId
from gary.volumes.base import DataMount

MIB: Final = 2**20
IMAGE_BYTES_MIN: Final = 256 * MIB
HEADROOM_BYTES: Final = 2**30
"""What an image reserves beyond ``replicate.size``."""
LIVE_HEADROOM_BYTES: Final = 5 * 2**29
"""The unreserved space of an image with live data, if the host has it. Programs allocate files of 2 GiB at once."""
LIVE: Final = "live"
"""Stands for the live data among the names of snapshots."""


def ample_bytes(used_bytes: int) -> int:
    """Return the space that an image reserves for ``used_bytes`` of data and snapshots."""
    return max(IMAGE_BYTES_MIN, used_bytes + max(128 * MIB, used_bytes // 6))


@dataclass(frozen=True, slots=True, order=True)
class Store:
    """The place on a host that has one group's snapshots and, on the group's home node, its live data.

    ``group``: 16 hexadecimal digits. ``name``: one of the group's slots, such as ``db/1``; hosts may differ in it.
    """

    deployment: DeploymentId
    application: str
    group: str
    name: str = field(compare=False)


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
    ``shared_bytes``: what its files would occupy in addition without reflinks.
    """

    name: str
    note: str
    size_bytes: int = 0
    written_bytes: int = 0
    shared_bytes: int = 0


@dataclass(frozen=True, slots=True)
class Integrity:
    """What scrubs have found in a store. ``verified_at``: the Unix time at which its copy last passed one, or 0.

    ``damaged``: the snapshots, and ``LIVE``, that have or may share an unreadable block. ``cause`` describes it.
    ``is_image_damaged``: the block is metadata, so only a new image repairs it.
    """

    verified_at: int = 0
    damaged: frozenset[str] = frozenset()
    cause: str = ""
    is_image_damaged: bool = False

    def derived(self, name: str, source: str) -> Integrity:
        """Note that ``name`` now shares the blocks of ``source``, or has its own if that is an empty string."""
        return replace(self, damaged=self.damaged | {name} if source in self.damaged else self.damaged - {name})

    def failed(self, names: Collection[str], cause: str) -> Integrity:
        return replace(self, damaged=self.damaged.union(names), cause=cause)

    def without(self, names: Collection[str]) -> Integrity:
        return replace(self, damaged=self.damaged.difference(names))

    def passed(self, name: str, now_s: float, *, is_newest: bool) -> Integrity:
        if not is_newest:
            return self.without({name})
        return replace(self.without({name, LIVE}), verified_at=int(now_s), is_image_damaged=False)


class ScrubCursor(NamedTuple):
    """Where a scrub continues, also in a later snapshot on the same host. Inode 0 is the file system's metadata."""

    inode: int = 0
    offset: int = 0


@dataclass(frozen=True, slots=True)
class HeldSnapshot:
    """A snapshot on this host that a backup reads. The core does not delete it meanwhile."""

    store: Store
    name: str


class DiskActivity(NamedTuple):
    """What an image's device has done since some earlier time. ``busy_s``: how long it had requests in progress."""

    written_bytes: float = 0
    busy_s: float = 0
    flushes: float = 0


@dataclass(frozen=True, slots=True)
class StoreContents:
    """What a store has, durably. Partial snapshots are never listed.

    ``path``: its directory, for people. ``write_error``: why it cannot be written to, or an empty string.
    ``is_short_of_space``: it should grow, and the host has no room for that. ``is_full``: that is the
    ``write_error``. ``pins_space``: it is short, and its newest snapshot keeps much that the live data no longer has.
    ``size_error``: why the live data lacks the size that ``OpenStore`` has asked for, or an empty string.
    ``read_errors``: the kernel's count of failed reads and wrong checksums in the image.
    ``damaged_images``: the IDs of the application's images that were set aside. See ``ListedStore``.
    ``unordered_remedy``: what to do if a snapshot can have a rename without the writes before it, or an empty string.
    ``activity``: that of the image, which an application's stores share. It is None on the host's own btrfs.
    """

    path: str
    has_live_data: bool = False
    snapshots: tuple[StoredSnapshot, ...] = ()
    write_error: str = ""
    is_short_of_space: bool = False
    size_error: str = ""
    read_errors: int = 0
    integrity: Integrity = Integrity()
    damaged_images: tuple[str, ...] = ()
    unordered_remedy: str = ""
    activity: DiskActivity | None = field(default=None, compare=False)
    is_full: bool = False
    pins_space: bool = False


@dataclass(frozen=True, slots=True)
class WriteCheck:
    """``error``: why a write did not reach the disk. ``needs_remount``: the disk below the image works again.

    ``space_error``: set while the image is read-only because its host was full. ``OpenStore`` may then fail, because
    btrfs cannot read the metadata of a failed commit.
    """

    error: str = ""
    needs_remount: bool = False
    space_error: str = ""


@dataclass(frozen=True, slots=True)
class ListedStore:
    """A store on this host. Its live data and snapshots are unknown unless it ``is_mounted``, or was until it was
    released.

    ``image_bytes``: the space that the image takes, or 0 on the host's own btrfs. An application's stores share it.
    ``is_set_aside``: it is a damaged image, which can only be removed. ``store.group`` is then the ID of that image.
    """

    store: Store
    path: str
    image_bytes: int
    is_mounted: bool
    has_live_data: bool
    snapshots: tuple[StoredSnapshot, ...]
    is_set_aside: bool = False


@dataclass(frozen=True, slots=True)
class PulledSnapshot:
    """The store after a pull, and the bytes that crossed the network for it."""

    contents: StoreContents
    transferred_bytes: int


@dataclass(frozen=True, slots=True)
class ScrubStep:
    """The store after one step of a scrub. ``cursor`` is None if the snapshot has passed, or if it ``is_damaged``."""

    contents: StoreContents
    cursor: ScrubCursor | None
    read_bytes: int = 0
    is_damaged: bool = False
