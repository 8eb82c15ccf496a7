"""Execute ``InspectData``. It reads no contents, and needs no sandbox, which a host may lack. Functions block."""

from __future__ import annotations

import contextlib
import os
import stat
import time
from collections.abc import Iterator, Mapping
from dataclasses import replace
from pathlib import Path

from gary.core.io.project_requests import DataUsage, InspectData, InspectedData
from gary.core.volumes.path_search import salted_hash
from gary.system import shares
from gary.uploads.network_storage import is_on_network
from gary.uploads.search import find_path
from gary.volumes import disk_roots
from gary.volumes.replication.live_data import LiveData
from gary.volumes.replication.snapshots import LIVE
from gary.volumes.replication.store_directory import DATA

_NOT_DATA = (*disk_roots.OWN, "lost+found")


def inspect_data(request: InspectData, volumes: Mapping[str, tuple[str, str]]) -> InspectedData:
    """``volumes``: the result of ``Projects.volume_directories``. Raises ``DataError`` or ``OSError``."""
    search = request.paths
    places = {name: place for name, place in volumes.items() if salted_hash(search.salt, name) in request.volumes}
    paths = (find_path(search.salt, each.trail, search.policy) for each in search.sought)
    places |= {path: (os.path.realpath(path), "") for path in paths if path}
    entries = {store: LiveData(Path(path, LIVE, DATA)).filled() for store, path in request.stores.items()}
    limit_s = request.limit_s / max(1, len(places) + sum(map(len, entries.values())))
    ordinary = {
        name: replace(usage, deployment=deployment, is_shared=name.startswith("/") and is_on_network(path))
        for name, (path, deployment) in places.items()
        if (usage := usage_of(path, limit_s))
    }
    stored = {
        store: {each.mount: usage_of(str(each.data), limit_s) or DataUsage(is_complete=True) for each in found}
        for store, found in entries.items()
    }
    return InspectedData(ordinary, stored)


def usage_of(path: str, limit_s: float) -> DataUsage | None:
    """Measure a directory or file for about ``limit_s`` at most. Return None if it is missing or empty."""
    deadline, size_bytes, written_s, changed_s, has_data = time.monotonic() + limit_s, 0, 0.0, 0.0, False
    with contextlib.suppress(PermissionError):  # An agent without root cannot look, so the result is incomplete.
        for count, found in enumerate(_statuses(path)):
            has_data = bool(count) or stat.S_ISREG(found.st_mode)
            size_bytes += found.st_blocks * 512
            written_s, changed_s = max(written_s, found.st_mtime), max(changed_s, found.st_ctime)
            if has_data and time.monotonic() >= deadline:
                break
        else:
            return DataUsage(size_bytes, written_s, changed_s, is_complete=True) if has_data else None
    return DataUsage(size_bytes, written_s, changed_s)


def _statuses(root: str) -> Iterator[os.stat_result]:
    """Yield the status of ``root`` and of all that is in it, without following symbolic links."""
    pending = [root]
    while pending:
        shares.enter(path := pending.pop(), shares.GLANCE_S)
        with contextlib.suppress(FileNotFoundError, NotADirectoryError):  # Files vanish while a service runs.
            yield (found := os.lstat(path))
            if stat.S_ISDIR(found.st_mode):
                with os.scandir(path) as entries:
                    for entry in (each for each in entries if path != root or not each.name.startswith(_NOT_DATA)):
                        if entry.is_dir(follow_symlinks=False):
                            pending.append(entry.path)
                        else:
                            with contextlib.suppress(FileNotFoundError):
                                yield entry.stat(follow_symlinks=False)
