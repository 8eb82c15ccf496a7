"""Test whether an engine can start containers, with an empty image. It is imported only when that is in doubt."""

from __future__ import annotations

import asyncio
import math
import tarfile
from pathlib import Path
from typing import Any, Final

from gary.runtime.docker.connection import Connection, Refused
from gary.runtime.docker.errors import shorten_error

STEP_S_MAX: Final = 20.0
_PROGRAM_DIRECTORIES: Final = tuple(path for path in ("/usr", "/bin", "/lib", "/lib64") if Path(path).is_dir())


async def start_canary(connection: Connection, name: str) -> str:
    """See ``CheckedRuntime``. The container runs the engine's init program, or the host's ``true`` if that fails."""
    mounts = [{"Type": "bind", "Source": path, "Target": path, "ReadOnly": True} for path in _PROGRAM_DIRECTORIES]
    try:
        return await _attempt(connection, name, {"Init": True}) and await _attempt(connection, name, {"Mounts": mounts})
    except TimeoutError:
        return f"a test container did not start within {STEP_S_MAX:g} s"


async def _attempt(connection: Connection, name: str, program: dict[str, object]) -> str:
    image, container = f"localhost/{name}:empty", f"containers/{name}"
    limits = {"NetworkMode": "none", "CapDrop": ["ALL"], "LogConfig": {"Type": "none"}}
    settings = {"Image": image, "Cmd": ["/bin/true"], "NetworkDisabled": True, "HostConfig": limits | program}
    source, tar = {"fromSrc": "-", "repo": image}, {"Content-Type": "application/x-tar"}

    async def remove() -> None:
        for path in (container, f"images/{image}"):
            await _request(connection, "DELETE", path, params={"force": "1"})

    await remove()  # An earlier attempt may have been interrupted.
    error = (
        await _request(connection, "POST", "images/create", params=source, data=bytes(tarfile.RECORDSIZE), headers=tar)
        or await _request(connection, "POST", "containers/create", params={"name": name}, data=settings)
        or await _request(connection, "POST", f"{container}/start")
    )
    await remove()
    return error and f"cannot start a test container: {error}"


async def _request(connection: Connection, method: str, path: str, **arguments: Any) -> str:
    """Make a request, and return the engine's error or an empty string."""
    try:
        async with asyncio.timeout(STEP_S_MAX):
            await connection.send(method, path, limit_s=math.inf, **arguments)
    except Refused as error:
        if error.status in (401, 403):  # A policy forbids the test, which says nothing about other containers.
            raise
        return shorten_error(error.detail) or f"status {error.status}"
    return ""
