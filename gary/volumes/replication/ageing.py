"""Free the space that random overwrites leave in a subvolume. Calls block, and raise ``DataError`` or ``OSError``.

btrfs keeps a whole extent for as long as a file uses any part of it, so a database's files grow to twice their size.
Writing the remaining parts again frees the extent. Holders get those parts again too, so only the extents that free the
most are rewritten, and only while enough is wasted.

A rewrite goes through the page cache. If a direct write ends while its pages are dirty there, Linux fails the writer's
next ``fsync`` with EIO (``dio_warn_stale_pagecache``). Programs close and reopen their files, so one direct writer
stops the rewrites in the whole subvolume.

The home measures the waste whenever a tenth of the data has been written. Each step comes just before a snapshot that
it would take anyway, and covers at most as much as the services have changed since the last one. Data below 53 MiB and
reflinked files are left alone.
"""

from __future__ import annotations

import os
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from gary.volumes import paths
from gary.volumes.replication import btrfs
from gary.volumes.replication.direct_writers import has_direct_writer
from gary.volumes.replication.snapshots import MIB

WASTE_MAX: Final = 0.15
"""The share of its data that a subvolume may waste in addition."""
WASTE_BYTES_MIN: Final = 8 * MIB
STEP_BYTES_MAX: Final = 8 * MIB
STEP_S: Final = 0.1
_PIECE_BYTES_MAX: Final = MIB
_EXTENTS_MAX: Final = 2**15
"""How many extents a survey remembers. They take about 6 MB."""


@dataclass(slots=True)
class _Extent:
    """An extent of which the file ``inode`` uses ``used_bytes``, between the offsets ``start`` and ``end``."""

    address: int
    size_bytes: int
    inode: int
    start: int
    end: int = 0
    used_bytes: int = 0
    is_movable: bool = True


class Rewrites:
    """The extents of ``subvolume`` that are worth rewriting at present."""

    def __init__(self, subvolume: Path) -> None:
        self._subvolume = subvolume
        self._extents = _most_wasteful(subvolume)

    @property
    def is_done(self) -> bool:
        return not self._extents

    def step(self, budget_bytes: int) -> int:
        """Rewrite about ``budget_bytes``, within ``STEP_S``. Return how much that was. Services may write meanwhile."""
        if self._extents and has_direct_writer(self._subvolume.stat().st_dev):
            self._extents.clear()
        deadline, budget_bytes, done_bytes = time.monotonic() + STEP_S, min(budget_bytes, STEP_BYTES_MAX), 0
        while self._extents:
            extent = self._extents.pop()  # One that fails is left to the next survey.
            with paths.opened(btrfs.path_of_inode(self._subvolume, extent.inode)) as found:
                status = os.fstat(found)
                if (status.st_dev, status.st_ino) != (self._subvolume.stat().st_dev, extent.inode):
                    continue
                with Path(f"/proc/self/fd/{found}").open("rb", buffering=0) as file:
                    for offset, size_bytes in self._pieces(extent):
                        if done_bytes >= budget_bytes or time.monotonic() > deadline:
                            self._extents.append(extent)
                            return done_bytes
                        btrfs.rewrite(file.fileno(), offset, size_bytes)
                        extent.start, done_bytes = offset + size_bytes, done_bytes + size_bytes
        return done_bytes

    def _pieces(self, extent: _Extent) -> Iterator[tuple[int, int]]:
        for piece in btrfs.pieces(self._subvolume, (extent.inode, extent.start), (extent.inode, extent.end)):
            if piece.address == extent.address:
                end = piece.offset + piece.size_bytes
                for offset in range(piece.offset, end, _PIECE_BYTES_MAX):
                    yield offset, min(_PIECE_BYTES_MAX, end - offset)


def _most_wasteful(subvolume: Path) -> list[_Extent]:
    """Return enough extents to bring the waste down to ``WASTE_MAX``. The one with the least data left is last."""
    data_bytes, partial = 0, dict[int, _Extent]()
    for piece in btrfs.pieces(subvolume):
        data_bytes += piece.size_bytes
        extent = partial.get(piece.address)
        if extent is None and piece.size_bytes < piece.extent_bytes and len(partial) < _EXTENTS_MAX:
            extent = partial[piece.address] = _Extent(piece.address, piece.extent_bytes, piece.inode, piece.offset)
        if extent is not None:
            extent.end = piece.offset + piece.size_bytes
            extent.used_bytes += piece.size_bytes
            extent.is_movable &= piece.is_plain and piece.inode == extent.inode  # Rewriting would undo a reflink.
    movable = [each for each in partial.values() if each.is_movable and each.used_bytes < each.size_bytes]
    movable.sort(key=lambda each: each.used_bytes / each.size_bytes)
    excess_bytes = sum(each.size_bytes - each.used_bytes for each in movable) - WASTE_MAX * data_bytes
    chosen: list[_Extent] = []
    for extent in movable if excess_bytes > 0 and data_bytes * WASTE_MAX >= WASTE_BYTES_MIN else ():
        chosen.append(extent)
        if (excess_bytes := excess_bytes - (extent.size_bytes - extent.used_bytes)) <= 0:
            break
    return chosen[::-1]
