"""Decide how large a disk image is, and how much of it is reserved on the host's disk. No IO.

The start of an image is *reserved* with ``fallocate``. An image with live data also has a sparse *tail*, so that its
services can allocate a large file at once. btrfs fills a device from the start, so a tail takes no space until it is
needed, and all images of a host share its free space as their headroom.

The reservation covers the data and snapshots, plus a sixth or 128 MiB, whichever is more (``ample_bytes``). With
``replicate.size``, a home reserves that size plus 1 GiB. An image shrinks once it has a quarter more than it needs.

A twentieth of the reservation, between 64 MiB and 2 GiB, is left to the services (``reserve_bytes``). Two kinds of
snapshot may use that space: those of a handover, and one that replaces a snapshot with at least 8 MiB of deleted or
overwritten data.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final, NamedTuple

from gary.volumes.replication.snapshots import IMAGE_BYTES_MIN, LIVE_HEADROOM_BYTES, MIB, ample_bytes

_STEP_BYTES: Final = 256 * MIB
"""The most that btrfs assigns to metadata at once in a small file system, and the tolerance of a tail's size."""


class Sizes(NamedTuple):
    reserved_bytes: int
    size_bytes: int


@dataclass(frozen=True, slots=True)
class DiskImageUsage:
    """``needed_bytes``: in use, or about to arrive. ``asked_bytes``: what ``replicate.size`` asks for, or 0.

    ``chunk_bytes``: what btrfs has assigned to data or metadata. ``chunks_end``: where the last such chunk ends.
    ``limits``: the largest sizes for which the host's disk has room.
    """

    present: Sizes
    limits: Sizes
    needed_bytes: int
    chunk_bytes: int
    chunks_end: int
    is_live: bool = False
    asked_bytes: int = 0

    @property
    def is_scattered(self) -> bool:
        """Whether moving the last chunk towards the start would let the image give much space back."""
        return self.chunks_end > max(ample_bytes(self.needed_bytes) * 5 // 4 + 3 * _STEP_BYTES, self.asked_bytes)


def wanted_sizes(usage: DiskImageUsage, *, may_give_back: bool) -> Sizes:
    """Return the sizes to change to. They stay the same while the usage changes only a little."""
    ample = ample_bytes(usage.needed_bytes)
    # Metadata cannot use the free space that btrfs has assigned to data.
    ample = max(ample, usage.chunk_bytes + min(ample // 10, _STEP_BYTES))
    reserved = _reserved_bytes(usage, ample, may_give_back=may_give_back)
    smallest = max(reserved, usage.chunks_end)
    if not usage.is_live:
        return Sizes(reserved, smallest)
    largest = max(smallest, min(max(smallest, ample) + LIVE_HEADROOM_BYTES, usage.limits.size_bytes))
    tolerance = min(_STEP_BYTES, (largest - smallest) // 4)
    if largest - tolerance <= usage.present.size_bytes <= largest:
        return Sizes(reserved, usage.present.size_bytes)
    return Sizes(reserved, max(smallest, _whole(largest - tolerance // 2)))


def _reserved_bytes(usage: DiskImageUsage, ample: int, *, may_give_back: bool) -> int:
    reserved, limit = usage.present.reserved_bytes, usage.limits.reserved_bytes
    if usage.asked_bytes <= max(reserved, limit):  # A size that cannot fit must not fill the host.
        ample = max(ample, usage.asked_bytes)
    with_margin = ample if ample == IMAGE_BYTES_MIN else _whole(ample + max(32 * MIB, ample // 16))
    if reserved < ample:
        reserved = max(reserved, _whole(min(with_margin, limit)))
    elif may_give_back and reserved > max(with_margin, usage.chunks_end) * 5 // 4:
        reserved = with_margin
    # btrfs may write anywhere in its chunks, so those are reserved even if that takes the host's last space.
    return max(reserved, usage.chunks_end)


def _whole(size_bytes: int) -> int:
    return size_bytes // MIB * MIB
