"""Simulates a power loss for btrfs images. Unmounting one would write everything that is still in memory."""

from __future__ import annotations

import fcntl
import mmap
import os
import struct
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from gary.volumes.replication import btrfs

_LOOP_SET_STATUS64, _LOOP_GET_STATUS64 = 0x4C04, 0x4C05
_STATUS_BYTES, _SIZE_LIMIT_OFFSET = 232, 32


@contextmanager
def losing_writes(mounts: Iterable[Path]) -> Iterator[None]:
    """Keep the images at ``mounts`` in use while the block kills their users or unmounts them. Then drop their writes.

    The loop device shrinks to one block, so that no further write reaches the image. The kernel logs IO errors.
    """
    with ExitStack() as stack:
        devices = []
        for mount in filter(btrfs.is_btrfs, mounts):
            descriptor = os.open(mount, os.O_RDONLY)
            stack.callback(os.close, descriptor)
            devices.append(btrfs.device(mount).path)
        yield
        for device in devices:
            break_device(device)


def break_device(device: Path) -> None:
    """Shrink a loop device to one block, so that its reads and writes fail with EIO until it is detached."""
    with device.open("r+b") as loop:
        status = bytearray(_STATUS_BYTES)
        fcntl.ioctl(loop, _LOOP_GET_STATUS64, status)
        struct.pack_into("=Q", status, _SIZE_LIMIT_OFFSET, 4096)
        fcntl.ioctl(loop, _LOOP_SET_STATUS64, status)


def damage_image(image: Path, marker: bytes) -> None:
    """Change three bytes of each ``marker`` in the first 256 MiB of an image, as a failing disk would."""
    with image.open("r+b") as file, mmap.mmap(file.fileno(), 2**28) as contents:
        offset = contents.find(marker)
        assert offset >= 0
        while offset >= 0:
            contents[offset : offset + 3] = b"???"
            offset = contents.find(marker, offset)
        contents.flush()
