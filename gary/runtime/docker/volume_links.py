"""The requests to Docker and Podman about linked volumes. See ``volume_links``. They raise ``EngineUnavailable``."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Mapping
from pathlib import Path
from typing import Any
from urllib.parse import quote

from gary.runtime import volume_links
from gary.runtime.docker.connection import Connection

_log = logging.getLogger("gary")


async def create_volume(connection: Connection, body: Mapping[str, object]) -> Any:
    """Create a volume unless it exists, and return its description. It replaces a linked volume with its name."""
    volume = await connection.query("POST", "volumes/create", data=body)
    for name, path in (await connection.links_among([volume])).items():
        await remove_link(connection, name, path)
        volume = await connection.query("POST", "volumes/create", data=body)
    return volume


async def remove_link(connection: Connection, name: str, path: Path) -> None:
    await stop_users(connection, name)
    with connection.translated():
        await asyncio.to_thread(volume_links.make_ordinary, path)
    await connection.attempt("DELETE", f"volumes/{quote(name)}", 404, 409)


async def stop_users(connection: Connection, name: str) -> list[str]:
    stopped = []
    for entry in await connection.containers(filters={"volume": [name]}):
        await connection.attempt("POST", f"containers/{entry['Id']}/stop", 404, params={"t": "1"})
        stopped.append(str(min(entry["Names"] or [entry["Id"]], key=len)).lstrip("/"))
        _log.warning("stopped the container %s, which would keep seeing old data in the volume %s", stopped[-1], name)
    return stopped
