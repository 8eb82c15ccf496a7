"""Limits the log of each new container, unless its service or its engine configures logging.

No API call returns an engine's default log options, but the engine copies them into each container that it creates. So
the first container is created without options, and again with a limit if it got none.
"""

from __future__ import annotations

import asyncio
import math
import re
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, Final

from gary.runtime.docker.connection import Connection
from gary.runtime.docker.logs import unrotated_path

_OPTIONS: Final = {"max-size": "20m", "max-file": "5"}
"""The limits of Docker's ``local`` log driver. Podman keeps one file."""
_PODMAN_DIRECTORIES: Final = ("/usr/share/containers", "/etc/containers", "~/.config/containers")


class LogRotation:
    """Creates the containers of one engine. ``deleting`` gets the ID of a container that is created again."""

    def __init__(self, connection: Connection, deleting: Callable[[str], None]) -> None:
        self._connection = connection
        self._deleting = deleting
        self._default: Mapping[str, Any] | None = None
        """The settings to add to a container without any, or None if the engine's own are unknown."""
        self._lock = asyncio.Lock()

    def forget(self) -> None:
        """Find out the engine's settings again. They change only when it restarts."""
        self._default = None

    async def create(self, parameters: Mapping[str, str], body: Mapping[str, Any]) -> Any:
        """Send ``containers/create``, and return the response. The caller limits the time."""
        request = partial(self._connection.query, limit_s=math.inf)

        async def create_with(settings: Mapping[str, Any]) -> Any:
            data = {**body, "HostConfig": {**body["HostConfig"], **settings}}
            return await request("POST", "containers/create", params=parameters, data=data)

        if "LogConfig" in body["HostConfig"]:
            return await create_with({})
        async with self._lock:
            if (default := self._default) is None:
                created = await create_with({})
                default = rotation_for(await request("GET", f"containers/{created['Id']}/json"))
                if default and self._connection.is_podman and sets_log_size(_PODMAN_DIRECTORIES):
                    default = {}
                self._default = default
                if not default:
                    return created
                self._deleting(created["Id"])
                await request("DELETE", f"containers/{created['Id']}")
        return await create_with(default)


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
