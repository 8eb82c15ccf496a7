"""Read the files in ``/proc`` and ``/sys`` that an idle agent polls for each container."""

from __future__ import annotations

import os


def read_kernel_file(path: str) -> str:
    """Return the file's text. ``Path.read_text`` would cost more than the kernel's own work. Raises ``OSError``."""
    descriptor, content = os.open(path, os.O_RDONLY), b""
    try:
        while chunk := os.read(descriptor, 8192):
            content += chunk
    finally:
        os.close(descriptor)
    return os.fsdecode(content)
