"""Find the Unix sockets through which the container engines of this host can be controlled.

An engine's sockets can be anywhere (``dockerd --exec-root``, ``containerd --address``), and its API does not list them.
The kernel does, in ``/proc/net/unix``.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

USUAL = (
    "/var/run/docker.sock",
    "/var/run/containerd/containerd.sock",
    "/var/run/docker/containerd/containerd.sock",
    "/var/run/podman/podman.sock",
)
"""The default paths, which count even while nothing listens on them."""

_NAMES = frozenset(
    {
        *("docker.sock", "podman.sock", "crio.sock", "cri-dockerd.sock", "buildkitd.sock"),
        *("containerd.sock", "containerd.sock.ttrpc", "containerd-debug.sock"),
    }
)
_PROGRAMS = ("dockerd", "containerd", "podman", "conmon", "crio", "cri-dockerd", "buildkitd")
"""Prefixes of process names. ``containerd`` also matches the shims, whose sockets can run commands in a container."""
_LISTENING = "00010000"


def by_name() -> set[str]:
    """Return the listening sockets that have the file name of an engine's socket. Any user can find these."""
    return {path for path in _listening(Path("/proc")).values() if Path(path).name in _NAMES}


def by_program(proc: Path = Path("/proc")) -> set[str]:
    """Return the sockets on which an engine's processes listen, as far as this user may inspect those processes."""
    listening = _listening(proc)
    return {listening[file] for file in _open_files_of_engines(proc) if file in listening}


def _listening(proc: Path) -> dict[str, str]:
    """Return the absolute path of each listening socket, by the name that it has in ``/proc/PID/fd``."""
    rows = (os.fsdecode(line).split(maxsplit=7) for line in (proc / "net/unix").read_bytes().split(b"\n"))
    return {f"socket:[{row[6]}]": row[7] for row in rows if len(row) == 8 and row[3] == _LISTENING and row[7][0] == "/"}


def _open_files_of_engines(proc: Path) -> Iterator[str]:
    for process in proc.glob("[0-9]*"):
        try:
            is_engine = os.fsdecode((process / "comm").read_bytes()).startswith(_PROGRAMS)
            descriptors = list((process / "fd").iterdir()) if is_engine else []
        except (FileNotFoundError, ProcessLookupError, PermissionError):
            continue  # The process has exited, or belongs to another user.
        for descriptor in descriptors:
            with suppress(FileNotFoundError, ProcessLookupError, PermissionError):
                yield str(descriptor.readlink())
