"""The btrfs file system that holds an application's stores: an image file, or a directory on the host's own btrfs.

All calls block, and raise ``DataError`` or ``OSError``.

The options have these reasons:

- ``fallocate``: btrfs turns read-only if a write of metadata finds the host's disk full. See ``disk_image_sizes``.
- ``mkfs.btrfs -K``, ``nodiscard``, ``discard_max_bytes=0``: Formatting, deleting and ``fstrim`` would undo the
  reservation.
- ``-m single``, ``-n`` of one page: Each ``fsync`` writes about a quarter of the default's bytes. Checksums stay on.
- ``-s 4096``: A file system with larger sectors cannot receive all reflinks. Before Linux 5.19 (5.15 with 64 KiB
  pages), a sector must be a page.
- ``noatime``: Reading a file would otherwise change the next snapshot.
- ``flushoncommit``: A snapshot keeps the order of writes.
- ``max_inline=0``: With ``flushoncommit``, kernels from before mid-2026 can deadlock when a program clones a small file
  that is stored in the metadata. Each small file takes a sector instead.
- ``compress=zstd:1``, while the image has no live data: A holder writes less. Live data stays plain, because databases
  overwrite single pages.
- ``mount -o loop``: It never attaches an image twice, and the kernel detaches the device after the last unmount.
- direct IO on the loop device: The data is cached once. Gary goes without it if the host's file system refuses it.
- ``chattr +C`` on an image that is on btrfs: The host's file system would otherwise need new space for each write.
"""

from __future__ import annotations

import errno
import fcntl
import logging
import mmap
import os
import re
import shutil
import struct
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from gary.system.filesystem import exists
from gary.text.shell_commands import shell_command
from gary.volumes import paths
from gary.volumes.errors import DataError
from gary.volumes.replication import btrfs, scrubbing
from gary.volumes.replication.disk_image_file import DiskImageFile
from gary.volumes.replication.disk_image_sizes import DiskImageUsage, Sizes, wanted_sizes
from gary.volumes.replication.integrity_records import IntegrityRecords
from gary.volumes.replication.snapshots import (
    HEADROOM_BYTES,
    IMAGE_BYTES_MIN,
    MIB,
    DiskActivity,
    ScrubCursor,
    StoredSnapshot,
)
from gary.volumes.sandbox import find_program, run_program

IMAGE: Final = "image.btrfs"
DAMAGED: Final = ".damaged"
"""The suffix of an image that was set aside."""
_FREEING_S_MAX: Final = 10.0
_SPARE_BYTES: Final = 8192 * MIB
"""While a host has this much free beyond an image's tail, the writes of its other programs do not concern the image."""
_MKFS_OPTIONS: Final = ("-q", "-K", "-m", "single", "-d", "single", "-n", str(mmap.PAGESIZE))
_MOUNT_OPTIONS: Final = "loop,noatime,nodiscard"
_FLUSH_ON_COMMIT: Final = "flushoncommit"
_ORDER_OPTIONS: Final = f"{_FLUSH_ON_COMMIT},max_inline=0"
"""Most kernels can deadlock if a commit flushes while a program clones a file that is stored inline."""
_ORDER_SINCE: Final = (5, 15)
"""With ``flushoncommit``, older kernels log a stack trace at each commit."""
_BALANCE_SINCE: Final = (5, 17)
"""In older kernels, moving a chunk and sending a snapshot make each other fail."""
_LOOP_SET_DIRECT_IO: Final = 0x4C08
_FS_IOC_SETFLAGS, _FS_NOCOW_FL = 0x40086602, 0x800000

_log = logging.getLogger("gary")


class StoreDisk:
    """An application's ``directory`` on the host's own btrfs. ``host_free_bytes`` must stay free on the host's disk.

    Hold ``lock`` to change it. ``listings``: each store's snapshots when it was last listed. They never change, and a
    home lists them every few seconds. ``sizes``: the space that each store reserves while it has live data.
    """

    def __init__(self, directory: Path, host_free_bytes: int) -> None:
        self.directory = directory
        self.root = directory / "groups"
        self.lock = threading.RLock()
        self.listings: dict[Path, dict[str, StoredSnapshot]] = {}
        self.sizes: dict[Path, int] = {}
        self.integrity = IntegrityRecords(directory)
        self._promised_bytes = self._used_bytes_then = 0
        self._host_free_bytes = host_free_bytes
        self._is_ordered = False

    def exists(self) -> bool:
        return exists(self.root)

    def open(self) -> None:
        """Make ``root`` usable."""
        paths.make_directory(self.directory, 0o700)
        paths.make_directory(self.root, 0o700)

    def remove(self) -> None:
        """Remove the file system, which has no stores."""
        if exists(self.root):
            self.root.rmdir()

    @property
    def is_read_only(self) -> bool:
        return bool(os.statvfs(self.root).f_flag & os.ST_RDONLY)

    @property
    def is_read_only_for_space(self) -> bool:
        """Whether it has turned read-only because the host was full. It still has every synced write."""
        return False

    @property
    def full_message(self) -> str:
        return f"the disk that holds {self.directory} is full; free up space"

    @property
    def reserve_bytes(self) -> int:
        """The free space that is left to the services: no snapshot is taken or received with less."""
        return self._host_free_bytes + 64 * MIB

    def grow(self, more_bytes: int = 0) -> bool:
        """Prepare for ``more_bytes`` of new data. Return whether there is ample space for them."""
        return self._available_bytes() - more_bytes >= self.reserve_bytes + HEADROOM_BYTES

    def writable_bytes(self) -> int:
        """Return the space that is left for the services."""
        return free_bytes(self.root)

    def written_bytes(self) -> int:
        """Return a number that grows while the file system's disks finish writes."""
        return btrfs.device_written_bytes(self.root) if exists(self.root) else 0

    def activity(self) -> DiskActivity | None:
        return None

    def note_role(self, *, is_receiving: bool) -> None:
        """Prepare for receiving a snapshot, or for live data. Gary changes no options of the host's own btrfs."""

    def lacking_bytes(self) -> int:
        """Return by how much the file system is too small for the ``sizes``. The host's own btrfs reserves nothing."""
        return 0

    def read_errors(self) -> int:
        return 0

    def unordered_remedy(self) -> str:
        """See ``StoreContents``. Gary does not change the options of a file system that other programs use."""
        if self._is_ordered:
            return ""
        point, options = paths.mount_of(self.root)
        if _FLUSH_ON_COMMIT in options:
            self._is_ordered = True
            return ""
        if not _can_order():
            return "upgrade that host to Linux {}.{} or later".format(*_ORDER_SINCE)
        return self._remount_remedy(shell_command("mount -o {} {}", f"remount,{_ORDER_OPTIONS}", point))

    def _remount_remedy(self, command: str) -> str:
        return f"add {_ORDER_OPTIONS} to the options of that file system in /etc/fstab, and run there: {command}"

    def check_metadata(self, offset: int) -> tuple[ScrubCursor, int]:
        """See ``scrubbing.check_metadata``. The metadata of the host's own btrfs is left to the host's own scrub."""
        return ScrubCursor(inode=1), 0

    def make_room(self, more_bytes: int) -> None:
        """Raise ``DataError`` unless ``more_bytes`` fit beside the reserve, if necessary after growing."""
        if not self.grow(more_bytes):
            self.wait_for_freed_space()
        if (available := self._available_bytes() - self.reserve_bytes) < more_bytes:
            raise DataError(
                f"the disk that holds {self.directory} is full: {(more_bytes - available) // 10**6 + 1} MB more are "
                f"needed; {self._remedy_for_space()}"
            )

    def _remedy_for_space(self) -> str:
        return "free up space, or lower the setting disk_free_mb"

    @contextmanager
    def expecting(self, size_bytes: int) -> Iterator[None]:
        """Count data that is about to arrive as used during the block. Call ``make_room`` first."""
        with self.lock:
            if not self._promised_bytes:
                self._used_bytes_then = used_bytes(self.root)
            self._promised_bytes += size_bytes
        try:
            yield
        finally:
            with self.lock:
                self._promised_bytes -= size_bytes

    def _available_bytes(self) -> int:
        """Return the free space, less the promised data that has not arrived yet."""
        if not self._promised_bytes:
            return free_bytes(self.root)
        arrived_bytes = max(0, used_bytes(self.root) - self._used_bytes_then)
        return free_bytes(self.root) - max(0, self._promised_bytes - arrived_bytes)

    def wait_for_freed_space(self) -> None:
        """Wait a few seconds at most until deleted subvolumes occupy no space. btrfs frees it in the background."""
        deadline = time.monotonic() + _FREEING_S_MAX
        btrfs.commit(self.root)
        while btrfs.is_freeing(self.root) and time.monotonic() < deadline:
            time.sleep(0.1)
            btrfs.commit(self.root)
        btrfs.commit(self.root)


class ImageDisk(StoreDisk):
    """An image file in ``directory``, which is mounted at ``root``. ``disk_image_sizes`` explains its size.

    ``is_live``: it had live data when its size was last checked.
    """

    def __init__(self, directory: Path, host_free_bytes: int) -> None:
        super().__init__(directory, host_free_bytes)
        self.is_live = False
        self._is_overcommitted = False
        self._space: tuple[int, ...] = ()
        self._image = directory / IMAGE
        self._file = DiskImageFile(self._image, self.root, host_free_bytes)
        self._is_configured = False
        self._is_compressing: bool | None = None

    def exists(self) -> bool:
        return exists(self._image) or self.root.is_mount()

    def open(self) -> None:
        if not self.root.is_mount():
            super().open()
            if not exists(self._image):
                self._create()
            self._is_configured = self._is_ordered = False
            # mount reuses a loop device that still has the image, and lets the kernel detach it after the last use.
            _run(f"mount {self._image}", "mount", "-t", "btrfs", "-o", _MOUNT_OPTIONS, self._image, self.root)
        if not self._is_configured:
            self._is_compressing = None
            self._configure_device()
            self._file.find_reservation()
            self._order_writes()
            self._is_configured = True

    def unmount(self) -> None:
        self.is_live = False
        self._file.withheld.release()
        if self.root.is_mount():
            _run(f"unmount {self.root}", "umount", self.root)
        self.listings.clear()

    def remove(self) -> None:
        self.unmount()
        self._image.unlink(missing_ok=True)
        self._image.with_suffix(".new").unlink(missing_ok=True)
        super().remove()

    @property
    def reserve_bytes(self) -> int:
        return max(64 * MIB, min(self._file.reserved_bytes // 20, 2048 * MIB)) + self._file.unbacked_bytes()

    def writable_bytes(self) -> int:
        return free_bytes(self.root) - self._file.unbacked_bytes()

    @property
    def is_read_only_for_space(self) -> bool:
        if not (self.root.is_mount() and self.is_read_only):
            return False
        return self._file.chunks_end() > self._file.reserved_bytes or not self.has_room_for_chunks()

    def has_room_for_chunks(self) -> bool:
        return free_bytes(self.directory) >= MIB and self._file.limits().size_bytes >= self._file.chunks_end()

    def written_bytes(self) -> int:
        return int(self.activity().written_bytes) if self.root.is_mount() else 0

    def lacking_bytes(self) -> int:
        return max(0, self._asked_bytes() - self._file.reserved_bytes)

    def _asked_bytes(self) -> int:
        if not any(self.sizes.copy().values()):
            return 0
        sizes = {path: self.sizes.get(path, 0) for path in self._live_stores()}
        if not any(sizes.values()):
            return 0
        for path, listing in list(self.listings.items()):
            sizes[path] = max([sizes.get(path, 0), *(snapshot.size_bytes for snapshot in listing.values())])
        return sum(sizes.values()) + HEADROOM_BYTES

    def _live_stores(self) -> list[Path]:
        return [path for path in self.root.iterdir() if exists(path / "live")]

    def activity(self) -> DiskActivity:
        fields = Path("/sys/block", btrfs.device(self.root).path.name, "stat").read_bytes().split()
        return DiskActivity(int(fields[6]) * 512, int(fields[9]) / 1000, int(fields[15]))

    def note_role(self, *, is_receiving: bool) -> None:
        """Compress an image that has only copies. Live data stays plain, because databases overwrite single pages."""
        with self.lock:
            if (wanted := is_receiving and not self._live_stores()) != self._is_compressing:
                self._is_compressing = wanted
                self._remount(f"compress={'zstd:1' if wanted else 'no'}")

    def read_errors(self) -> int:
        return btrfs.read_errors(self.root)

    def check_metadata(self, offset: int) -> tuple[ScrubCursor, int]:
        with self.lock:  # The kernel runs one scrub at a time.
            return scrubbing.check_metadata(self.root, offset)

    def set_aside(self, path: Path) -> None:
        """Unmount the image and rename it, so that ``open`` creates a new one."""
        self.unmount()
        paths.rename(self._image, path)
        _log.warning("a damaged disk image was renamed to %s", path)

    def grow(self, more_bytes: int = 0) -> bool:
        with self.lock:
            if not self.root.is_mount():  # The calls below would reach the host's own file system.
                raise DataError(f"{self._image} is not mounted")
            self.is_live = bool(self._live_stores())
            self._is_overcommitted = not self._file.reserve_chunks(is_live=self.is_live)
            if self._is_overcommitted:
                return False
            self._file.change_to(wanted_sizes(self._usage(more_bytes), may_give_back=False))
            return self._available_bytes() - more_bytes >= self.reserve_bytes + 32 * MIB

    def follow_space(self) -> bool:
        """Resize an image with live data if its chunks or the host's free space have changed. Return whether so."""
        with self.lock:
            if not self.is_live or self.is_read_only:
                return False
            device = btrfs.device(self.root)
            ample_bytes = device.size_bytes - self._file.reserved_bytes + self._host_free_bytes + _SPARE_BYTES
            space = min(free_bytes(self.directory), ample_bytes) // (32 * MIB), device.unallocated_bytes
            if has_changed := space != self._space or self._is_overcommitted:
                self.grow()
            self._space = space
            return has_changed

    def give_back(self) -> list[str]:
        """Free the host's space that the image no longer needs. Return a command that lets it free more, if any."""
        with self.lock:
            if not self._is_configured or not self.root.is_mount() or self.is_read_only or self._promised_bytes:
                return []
            if self._is_overcommitted:  # A balance could move data into a chunk for which the host has no room.
                return []
            self._file.change_to(wanted_sizes(usage := self._usage(0), may_give_back=True))
            if not usage.is_scattered or _version(os.uname().release) < _BALANCE_SINCE:
                return []
            last = f"devid=1,drange={btrfs.last_chunk(self.root).start}.."
            return [find_program("btrfs"), "-q", "balance", "start", f"-d{last}", f"-m{last}", str(self.root)]

    def _usage(self, more_bytes: int) -> DiskImageUsage:
        device = btrfs.device(self.root)
        return DiskImageUsage(
            Sizes(self._file.reserved_bytes, device.size_bytes),
            self._file.limits(),
            needed_bytes=device.size_bytes - self._available_bytes() + more_bytes,
            chunk_bytes=device.size_bytes - device.unallocated_bytes,
            chunks_end=btrfs.last_chunk(self.root).stop,
            is_live=bool(self._live_stores()),
            asked_bytes=self._asked_bytes(),
        )

    def _remedy_for_space(self) -> str:
        limits = self._file.limits()
        if limits.reserved_bytes == limits.size_bytes or self._live_stores():
            return super()._remedy_for_space()
        return "free up space, because Gary leaves the last tenth of a disk to other programs"

    def _create(self) -> None:
        unfinished = self._image.with_suffix(".new")
        unfinished.unlink(missing_ok=True)
        if self._file.limits().reserved_bytes < IMAGE_BYTES_MIN:
            raise DataError(
                f"cannot create {self._image}: it needs {IMAGE_BYTES_MIN // 10**6} MB; {self._remedy_for_space()}"
            )
        try:
            with os.fdopen(os.open(unfinished, os.O_RDWR | os.O_CREAT | os.O_EXCL, 0o600), "r+b") as image:
                if btrfs.is_btrfs(self.directory):  # Otherwise each write would need new space on the host's disk.
                    fcntl.ioctl(image, _FS_IOC_SETFLAGS, struct.pack("l", _FS_NOCOW_FL))
                os.posix_fallocate(image.fileno(), 0, IMAGE_BYTES_MIN)
                sector = str(sector_bytes(os.uname().release, mmap.PAGESIZE))
                _run(f"format {self._image}", "mkfs.btrfs", *_MKFS_OPTIONS, "-s", sector, unfinished)
                os.fsync(image.fileno())
            paths.rename(unfinished, self._image)
        finally:
            unfinished.unlink(missing_ok=True)

    def _remount_remedy(self, command: str) -> str:
        return f"the agent's log says why it could not do this; run there: {command}"

    def _order_writes(self) -> None:
        """Add the options also to an image that was already mounted. Its services keep running, even if that fails."""
        if _can_order() and self.unordered_remedy() and not self.is_read_only:
            self._remount(_ORDER_OPTIONS)

    def _remount(self, options: str) -> None:
        try:
            _run(f"remount {self.root}", "mount", "-o", f"remount,{options}", self.root)
        except DataError as error:
            _log.warning("%s", error)

    def _configure_device(self) -> None:
        device = btrfs.device(self.root).path
        # fstrim would undo the reservation, and btrfs turns read-only when a write finds the host's disk full.
        Path("/sys/block", device.name, "queue/discard_max_bytes").write_text("0")
        with device.open("rb") as loop:
            try:
                fcntl.ioctl(loop, _LOOP_SET_DIRECT_IO, 1)
            except OSError as error:
                if error.errno != errno.EINVAL:
                    raise
                _log.info("%s is cached twice, because its file system does not allow direct IO", self._image)


def sector_bytes(kernel_release: str, page_bytes: int) -> int:
    """Return 4 KiB if the kernel can mount that. A file system cannot receive clones of a part of its sector."""
    return 4096 if _version(kernel_release) >= ((5, 15) if page_bytes == 2**16 else (5, 19)) else page_bytes


def _can_order() -> bool:
    return _version(os.uname().release) >= _ORDER_SINCE


def _version(kernel_release: str) -> tuple[int, ...]:
    return tuple(map(int, re.findall(r"\d+", kernel_release)[:2]))


def free_bytes(path: Path) -> int:
    return shutil.disk_usage(path).free


def used_bytes(path: Path) -> int:
    """Return the space that is not free. On btrfs, that includes all space that is assigned to metadata."""
    usage = shutil.disk_usage(path)
    return usage.total - usage.free


def _run(purpose: str, program: str, *arguments: str | Path) -> None:
    run_program(purpose, [program, *arguments], executable=find_program(program), env={"LC_ALL": "C"})
