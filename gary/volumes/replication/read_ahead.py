"""Start reading the scattered changes of a snapshot before ``btrfs send`` needs them.

``btrfs send`` reads one extent at a time and waits for each. A database's changes are thousands of small extents, which
a disk reads several times faster when they are requested together.
"""

from __future__ import annotations

import errno
import os
import time
from itertools import groupby, takewhile
from pathlib import Path
from typing import Final

from gary.system.filesystem import closing_descriptor
from gary.volumes.replication import btrfs

SMALL_BYTES: Final = 2**17
"""``btrfs send`` reads ahead by itself within larger extents."""
TOTAL_BYTES_MAX: Final = 2**28
DURATION_S_MAX: Final = 2.0


def read_changes_ahead(snapshot: Path, parent: Path) -> None:
    """Ask the kernel to cache the small extents of ``snapshot`` that are newer than ``parent``. Raises ``OSError``."""
    if (base := btrfs.subvolume(parent)) is None:
        return
    deadline, total_bytes = time.monotonic() + DURATION_S_MAX, 0
    in_time = takewhile(lambda _: time.monotonic() < deadline, btrfs.written_extents(snapshot, base.transaction))
    small = (extent for extent in in_time if 0 < extent[2] <= SMALL_BYTES)
    for inode, extents in groupby(small, key=lambda extent: extent[0]):
        try:
            file = os.open(btrfs.path_of_inode(snapshot, inode), os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
        except OSError as error:
            if error.errno in (errno.ENOENT, errno.ENAMETOOLONG):  # The file is deleted, or its path is too long.
                continue
            raise
        with closing_descriptor(file):
            for _, offset, size_bytes in extents:
                if (total_bytes := total_bytes + size_bytes) > TOTAL_BYTES_MAX:
                    return
                os.posix_fadvise(file, offset, size_bytes, os.POSIX_FADV_WILLNEED)
