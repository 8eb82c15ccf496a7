"""Read a snapshot from the disk in short steps, so that btrfs verifies its checksums. Calls raise ``OSError``.

The kernel's scrub covers a whole file system, and does not tell its caller which group's file is damaged. It therefore
checks only an image's metadata, which ordinary reads would take from the cache.
"""

from __future__ import annotations

import errno
import logging
import mmap
import os
import time
from pathlib import Path
from typing import Final

from gary.text.printable import printable
from gary.volumes.replication import btrfs
from gary.volumes.replication.snapshots import ScrubCursor

STEP_BYTES: Final = 2**25
STEP_S: Final = 0.1
"""A step ends with the extent that exceeds either limit. An extent has at most 128 MiB."""
_READ_BYTES: Final = 2**20
_NAME_LENGTH_MAX: Final = 200
_DAMAGE: Final = (errno.EIO, errno.EUCLEAN)

_log = logging.getLogger("gary")


class Damaged(Exception):
    """The disk has returned wrong data, or none. The message is shown to users."""


def check_metadata(root: Path, offset: int) -> tuple[ScrubCursor, int]:
    """Check the next chunk of an image's metadata. Return where to continue, and the bytes read. Raises ``Damaged``."""
    start = min((each for each in btrfs.metadata_chunks(root) if each >= offset), default=None)
    if start is None:
        return ScrubCursor(inode=1), 0
    read_bytes, errors = btrfs.scrub_chunk(root, start)
    if errors:
        raise Damaged("the file system of its disk image has unreadable metadata")
    return ScrubCursor(offset=start + 1), read_bytes


def check_files(snapshot: Path, cursor: ScrubCursor) -> tuple[ScrubCursor | None, int]:
    """Check the next extents. Return where to continue, or None at the end, and the bytes read. Raises ``Damaged``."""
    deadline, read_bytes, read_until = time.monotonic() + STEP_S, 0, cursor
    try:
        with mmap.mmap(-1, _READ_BYTES) as buffer:  # Direct IO needs an aligned buffer.
            for inode, offset, size_bytes in btrfs.extents_from(snapshot, *cursor):
                if (inode, offset) > cursor and (read_bytes >= STEP_BYTES or time.monotonic() > deadline):
                    return ScrubCursor(inode, offset), read_bytes
                # One read covers many small extents.
                if size_bytes and (inode, offset + size_bytes) > read_until:
                    offsets = range(max((inode, offset), read_until)[1], offset + size_bytes, _READ_BYTES)
                    read_bytes += _read(snapshot, inode, offsets, buffer)
                    read_until = ScrubCursor(inode, offsets[-1] + _READ_BYTES)
    except OSError as error:
        if error.errno in _DAMAGE:
            raise Damaged("its list of files is unreadable") from error
        raise
    return None, read_bytes


def _read(snapshot: Path, inode: int, offsets: range, buffer: mmap.mmap) -> int:
    try:
        path = btrfs.path_of_inode(snapshot, inode)
        file = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_DIRECT)
    except FileNotFoundError:  # It was deleted, but still open, when the snapshot was taken.
        return 0
    except OSError as error:
        if error.errno != errno.ENAMETOOLONG:
            raise
        _log.warning("cannot verify inode %d of %s: its path is too long", inode, snapshot)
        return 0
    try:
        # btrfs reads compressed data through the page cache, even with O_DIRECT.
        os.posix_fadvise(file, offsets.start, len(offsets) * _READ_BYTES, os.POSIX_FADV_DONTNEED)
        return sum(os.preadv(file, [buffer], offset) for offset in offsets)
    except OSError as error:
        if error.errno in _DAMAGE:
            name = printable(str(path.relative_to(snapshot)))[-_NAME_LENGTH_MAX:]
            raise Damaged(f"the file {name} is unreadable") from error
        raise
    finally:
        os.close(file)
