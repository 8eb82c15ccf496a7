"""Measure the file systems on which the agent and its engines store data."""

from __future__ import annotations

import os
from collections.abc import Iterable
from pathlib import Path

from gary.core.io.io_requests import DiskSpace
from gary.docker_client import engine_directories
from gary.runtime.base import CheckedRuntime, ContainerRuntime


def disk_spaces(state_dir: Path, runtimes: Iterable[ContainerRuntime]) -> list[DiskSpace]:
    """Blocks, and raises ``OSError``. An engine's directory may be in another mount namespace, and is then left out."""
    roots = (each.data_root for each in runtimes if isinstance(each, CheckedRuntime) and each.data_root)
    paths = (state_dir, *(directory for root in roots for directory in engine_directories(root)))
    systems = ((path, os.statvfs(path)) for path in paths if os.access(path, os.F_OK))
    return [
        DiskSpace(str(path), fs.f_bavail * fs.f_frsize, fs.f_blocks * fs.f_frsize, fs.f_favail, fs.f_files)
        for path, fs in systems
    ]
