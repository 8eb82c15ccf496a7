"""Decides how to limit the log of a new container, unless its service or its engine configures logging.

No API call returns an engine's default log options, but the engine copies them into each container that it creates.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from gary.runtime.docker.logs import unrotated_path

_OPTIONS: Final = {"max-size": "20m", "max-file": "5"}
"""The limits of Docker's ``local`` log driver. Podman keeps one file."""
_PODMAN_DIRECTORIES: Final = ("/usr/share/containers", "/etc/containers", "~/.config/containers")


def default_rotation(inspected: Mapping[str, Any], *, is_podman: bool) -> dict[str, Any]:
    """Like ``rotation_for``, but also respect a limit in Podman's configuration files."""
    rotation = rotation_for(inspected)
    return {} if rotation and is_podman and sets_log_size(_PODMAN_DIRECTORIES) else rotation


def rotation_for(inspected: Mapping[str, Any]) -> dict[str, Any]:
    """Return the ``HostConfig`` entries that new containers need, given one that has the engine's defaults."""
    if unrotated_path(inspected) is None or inspected["HostConfig"]["LogConfig"].get("Config"):
        return {}
    return {"LogConfig": {"Type": inspected["HostConfig"]["LogConfig"]["Type"], "Config": _OPTIONS}}


def sets_log_size(directories: Iterable[str]) -> bool:
    """Whether a readable ``containers.conf`` has ``log_size_max``, which Podman's Docker API does not show."""
    for directory in directories:
        with suppress(OSError, RuntimeError):  # The latter means that the user has no home directory.
            root = Path(directory).expanduser()
            for path in (*root.glob("containers.conf"), *root.glob("containers.conf.d/*.conf")):
                if re.search(rb"(?m)^\s*log_size_max\s*=", path.read_bytes()):
                    return True
    return False
