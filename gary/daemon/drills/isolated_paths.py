"""Checks what only the host knows about the bind mounts of an isolated service: links, sockets, pipes and devices."""

from __future__ import annotations

import os
from pathlib import Path

from gary.core.host.host_policy import host_paths
from gary.runtime.errors import StartRefused
from gary.spec import Service
from gary.spec.host_data import application_directory, is_within
from gary.uploads.directories import MountDirs


def check_isolated_paths(application: str, service: Service, own: MountDirs | None) -> None:
    """Raise ``StartRefused`` if a container could act outside its drill or duplicate through a bind mount. Blocks.

    Copied data may have a link to the original's. A socket or a pipe accepts writes in a read-only mount too.
    """
    directory = Path(application_directory(application))
    for path in host_paths(service):
        if directory in Path(path).parents:
            entry = directory.resolve() / Path(path).relative_to(directory).parts[0]
            if not is_within(target := os.path.realpath(path), str(entry)):
                raise StartRefused(f"an isolated copy cannot mount {path}: it is a link to {target}, outside its data")
        elif own is None or not own.holds(path):
            try:
                found = _special_file(Path(path))
            except OSError as error:
                raise StartRefused(f"cannot search {path} for sockets: {error.strerror}") from error
            if found:
                raise StartRefused(f"an isolated copy cannot mount {path}: {found} is a socket, pipe or device")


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
