"""Checks what only the host knows about the bind mounts of a drill: symbolic links, sockets, pipes and devices."""

from __future__ import annotations

import os
from pathlib import Path

from gary.core.host.host_policy import host_paths
from gary.runtime.errors import StartRefused
from gary.spec import Service
from gary.spec.drills import Drill
from gary.uploads.directories import MountDirs


def check_drill_paths(drill: Drill, service: Service, own: MountDirs | None) -> None:
    """Raise ``StartRefused`` if a container could act outside ``drill`` through a bind mount. Blocks.

    Copied data may have a link to the original's. A socket or a pipe accepts writes in a read-only mount too.
    """
    for path in host_paths(service):
        if drill.owns(path):
            if not (target := os.path.realpath(path)).startswith(os.path.realpath(drill.path_prefix)):
                raise StartRefused(f"a drill cannot mount {path}: it is a link to {target}, outside the drill's data")
        elif own is None or not own.holds(path):
            try:
                found = _special_file(Path(path))
            except OSError as error:
                raise StartRefused(f"cannot search {path} for sockets: {error.strerror}") from error
            if found:
                raise StartRefused(f"a drill cannot mount {path}: {found} is a socket, pipe or device of the host")


def _special_file(root: Path) -> str:
    if not root.is_dir():
        return str(root) if root.is_socket() or root.is_fifo() else ""
    pending = [str(root)]
    while pending:
        with os.scandir(pending.pop()) as entries:
            for entry in entries:
                if entry.is_dir(follow_symlinks=False):
                    pending.append(entry.path)
                elif not (entry.is_symlink() or entry.is_file()):
                    return entry.path
    return ""
