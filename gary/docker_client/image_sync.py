"""Flush a local engine's images to disk.

An engine stores that it has a layer, but does not sync the unpacked files (containerd#9497). After a power loss they
can be empty, and loading the image again does not replace them.
"""

from __future__ import annotations

import os

from gary.docker_client import engine_directories
from gary.system.syscalls import syncfs


def sync_images(data_root: str) -> None:
    """Sync the file systems with the images of the engine that reports ``data_root``. Raises ``OSError``."""
    if not os.access(data_root, os.F_OK):
        return  # The engine runs on another host or in a virtual machine.
    for directory in engine_directories(data_root):
        # Only root may open these directories. A parent is usually on the same file system.
        readable = next(each for each in (directory, *directory.parents) if os.access(each, os.R_OK))
        descriptor = os.open(readable, os.O_RDONLY | os.O_DIRECTORY)
        try:
            syncfs(descriptor)
        finally:
            os.close(descriptor)
