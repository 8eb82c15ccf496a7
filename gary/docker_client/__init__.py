"""A blocking client for the API of Docker and Podman, with ``exec``. It needs only the standard library.

The agent's runtime uses aiodocker. The transfer worker starts on demand, and aiodocker would slow each start, so it
uses this client. Code that both need is written once, on this client. ``gary deploy`` runs the ``docker`` command,
which it needs for builds, and which knows the user's contexts and credentials.
"""

import os
from pathlib import Path
from typing import Final

SYSTEM_CONTAINERD: Final = Path("/var/lib/containerd")
"""Where the images are if Docker uses the system's containerd."""


def engine_directories(data_root: str) -> tuple[Path, ...]:
    """Return the directories in which the engine that reports ``data_root`` stores images and containers."""
    root = Path(data_root)
    is_self_contained = any(os.access(root / name, os.F_OK) for name in ("containerd/daemon", "overlay-containers"))
    return (root,) if is_self_contained else (root, SYSTEM_CONTAINERD)  # The second name is Podman's.


def socket_identity(url: str) -> str:
    """Return a string that is equal for two URLs only if they lead to the same Unix socket, or "" for none."""
    path = Path(url.removeprefix("unix://"))
    try:
        found = path.stat() if url.startswith("unix://") and os.access(path, os.W_OK) else None
    except OSError:  # The engine has just removed it.
        return ""
    return "" if found is None else f"{found.st_dev}:{found.st_ino}:{found.st_mtime_ns}"
