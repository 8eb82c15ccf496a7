"""Resize a mounted disk image, and reserve its space on the host's disk. Calls block, and raise ``OSError``."""

from __future__ import annotations

import errno
import fcntl
import logging
import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from gary.system.filesystem import exists
from gary.system.syscalls import fallocate
from gary.volumes.replication import btrfs
from gary.volumes.replication.disk_image_sizes import Sizes
from gary.volumes.replication.snapshots import MIB
from gary.volumes.replication.withheld_space import WithheldSpace

_LOOP_SET_CAPACITY: Final = 0x4C07

_log = logging.getLogger("gary")


class DiskImageFile:
    """The image at ``path``, which is mounted at ``root``. Its first ``reserved_bytes`` are reserved."""

    def __init__(self, path: Path, root: Path, host_free_bytes: int) -> None:
        self.reserved_bytes = 0
        self.withheld = WithheldSpace(root)
        self._path = path
        self._root = root
        self._host_free_bytes = host_free_bytes

    def find_reservation(self) -> None:
        """Services may have written into the tail while no agent ran, so the allocated blocks can have gaps."""
        status = self._path.stat()
        self.reserved_bytes = min(btrfs.device(self._root).size_bytes, status.st_blocks * 512 // MIB * MIB)
        if 0 < self.reserved_bytes < status.st_size:
            try:
                self._reserve(0, self.reserved_bytes)
            except OSError as error:  # A full or failing disk must not keep the stores from opening.
                _log.warning("cannot reserve the space of %s: %s", self._path, error.strerror)

    def limits(self) -> Sizes:
        """Return the largest sizes that fit. Only the services' own data may take the last tenth of the host's disk."""
        host, own_bytes = shutil.disk_usage(self._path.parent), 0
        if exists(self._path):  # ZFS allocates only what is written, and compresses it.
            inside = shutil.disk_usage(self._root)
            own_bytes = max(self._path.stat().st_blocks * 512, min(inside.total - inside.free, self.reserved_bytes))
        floors = max(self._host_free_bytes, host.total // 10), self._host_free_bytes
        return Sizes(*(own_bytes + max(0, host.free - floor - MIB) for floor in floors))

    def unbacked_bytes(self) -> int:
        """Return the file system's free space for which the host has no room."""
        return max(0, btrfs.device(self._root).size_bytes - self.limits().size_bytes - self.withheld.size_bytes)

    def chunks_end(self) -> int:
        """Return where the last chunk ends. After a failed write of metadata, only their total may be known."""
        try:
            return btrfs.last_chunk(self._root).stop
        except OSError as error:
            if error.errno != errno.EIO:
                raise
            device = btrfs.device(self._root)
            return device.size_bytes - device.unallocated_bytes

    def reserve_chunks(self, *, is_live: bool) -> bool:
        """Return False if the host has no room for a chunk of live data. Then the image's free space is withheld.

        btrfs may write anywhere in its chunks. A write that the host refuses would give the service an IO error.
        """
        if (end := self.chunks_end()) > self.reserved_bytes:
            with _if_there_is_room():
                self._reserve(self.reserved_bytes, end)
                self.reserved_bytes = end
        if end <= self.reserved_bytes or not is_live:
            if self.withheld.release():
                btrfs.commit(self._root)
            return True
        with _if_there_is_room():
            self._resize(self.chunks_end())
        has_tail = btrfs.device(self._root).size_bytes > self.chunks_end()
        # Once enough is withheld, the services may reuse the space of the files that they delete.
        if not has_tail and self.withheld.size_bytes < end - self._path.stat().st_blocks * 512:
            self.withheld.take_all()
        return False

    def change_to(self, wanted: Sizes) -> None:
        with _if_there_is_room():
            if wanted.reserved_bytes < self.reserved_bytes:
                # Punching a hole instead could destroy a chunk that btrfs has just put there.
                self._resize(wanted.reserved_bytes)
            elif wanted.reserved_bytes > self.reserved_bytes:
                self._reserve(self.reserved_bytes, wanted.reserved_bytes)
                self.reserved_bytes = wanted.reserved_bytes
        if self.reserved_bytes >= wanted.reserved_bytes or wanted.size_bytes < btrfs.device(self._root).size_bytes:
            with _if_there_is_room():
                self._resize(wanted.size_bytes)

    def _resize(self, size_bytes: int) -> None:
        """Even after a crash, the file must never be smaller than its file system."""
        present_bytes = btrfs.device(self._root).size_bytes
        if size_bytes > present_bytes:
            self._set_file_size(size_bytes)
            btrfs.resize(self._root, size_bytes)
        elif size_bytes < present_bytes:
            btrfs.resize(self._root, size_bytes)
            btrfs.commit(self._root)
            self._set_file_size(btrfs.device(self._root).size_bytes)

    def _set_file_size(self, size_bytes: int) -> None:
        with self._path.open("r+b") as image:
            image.truncate(size_bytes)
            os.fsync(image.fileno())
        self.reserved_bytes = min(self.reserved_bytes, size_bytes)
        with btrfs.device(self._root).path.open("rb") as loop:
            fcntl.ioctl(loop, _LOOP_SET_CAPACITY)

    def _reserve(self, start: int, end: int) -> None:
        with self._path.open("r+b") as image:
            try:
                fallocate(image.fileno(), start, end - start)
            except OSError as error:
                if error.errno != errno.EOPNOTSUPP:  # ``limits`` allows for a file system that reserves nothing.
                    raise


@contextmanager
def _if_there_is_room() -> Iterator[None]:
    try:
        yield
    except OSError as error:
        if error.errno != errno.ENOSPC:  # Otherwise a program has just taken the space, and the next check adapts.
            raise
