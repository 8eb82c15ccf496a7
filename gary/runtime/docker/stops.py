"""Find out whether a client of the engine has stopped a container. The engine tells that only in its past events.

``docker stop`` logs ``kill``, and then ``die`` and ``stop`` in either order. A crash, an OOM kill and ``docker kill``
log no ``stop``. An engine that shuts down logs one too. But by then it accepts no new connection, and the next engine
has none of its events.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Awaitable, Callable
from typing import Final

from gary.runtime.docker import container_config
from gary.runtime.docker.connection import Connection, Refused

STOP_EVENT_S: Final = 0.25
"""How long after an exit the engine may take to log ``stop``."""


async def was_stopped(
    connection: Connection, container_id: str, started_at_s: float, engine_time_s: Callable[[], Awaitable[float]]
) -> bool:
    """Whether a request to stop it has ended the container's last run. Raises ``EngineUnavailable``."""

    async def events() -> list[container_config.EngineEvent]:
        filters = json.dumps({"container": [container_id], "event": ["kill", "stop"]})
        try:
            # With ``until``, Podman ends the response before it has read its log.
            end = {"stream": "false"} if connection.is_podman else {"until": f"{await engine_time_s():.6f}"}
            query = {"filters": filters, "since": f"{started_at_s:.6f}", **end}
            return list(
                map(container_config.event_of, (await connection.send("GET", "events", params=query)).splitlines())
            )
        except Refused:  # The engine keeps no events, or its clock was set back. The exit counts as a crash.
            return []

    found = await events()
    if found and found[-1].action == "kill" and any(event.ended for event in found):
        await asyncio.sleep(STOP_EVENT_S)
        found = await events()
    if all(event.action != "stop" for event in found):
        return False
    # Docker 20.10 still answers on its open connections while it shuts down.
    another = Connection(connection.url, lambda version: None)
    try:
        await another.connect()
    finally:
        await another.close()
    return True
