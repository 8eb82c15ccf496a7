"""Find out who has ended a container: a client of the engine, or its own program. Only past events tell that.

``docker stop`` logs ``kill``, and then ``die`` and ``stop`` in either order. A crash, an OOM kill and ``docker kill``
log no ``stop``. An engine that shuts down logs one too. But by then it accepts no new connection, and the next engine
has none of its events.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Iterable, Sequence
from typing import Final

from gary.runtime.docker.connection import Connection, Refused
from gary.runtime.docker.container_config import EngineEvent, ExitCause, event_of, seconds_of

STOP_EVENT_S: Final = 0.25
"""How long after an exit the engine may take to log ``stop``."""


async def cause_of_exit(connection: Connection, container_id: str, started_at_s: float) -> tuple[ExitCause, float]:
    """Return what has ended the last run, and the time of its first signal or 0. Raises ``EngineUnavailable``."""
    found = await _events(connection, [container_id], started_at_s)
    signals = [event for event in found if event.action in ("kill", "stop")]
    if signals and signals[-1].action == "kill" and any(event.ended for event in signals):
        await asyncio.sleep(STOP_EVENT_S)
        found = await _events(connection, [container_id], started_at_s)
    if (cause := _cause(connection, found)) is ExitCause.STOP:
        # Docker 20.10 still answers on its open connections while it shuts down.
        another = Connection(connection.url, lambda version: None)
        try:
            await another.connect()
        finally:
            await another.close()
    return cause, next((event.time_s for event in found if event.action == "kill"), 0.0)


async def causes_of_exits(connection: Connection, ids: Sequence[str]) -> dict[str, ExitCause]:
    """Like ``cause_of_exit``, for many containers that have exited a while ago."""
    found = await _events(connection, ids, 1.0) if ids else []
    return {id: _cause(connection, (event for event in found if event.container_id == id)) for id in ids}


def _cause(connection: Connection, events: Iterable[EngineEvent]) -> ExitCause:
    actions: set[str] = set()
    for event in events:
        actions = set() if event.action == "start" else {*actions, event.action}
    if "stop" in actions:
        return ExitCause.STOP
    # At a shutdown, systemd signals Podman's containers itself.
    return ExitCause.PROGRAM if actions == {"die"} and not connection.is_podman else ExitCause.UNKNOWN


async def _events(connection: Connection, ids: Sequence[str], since_s: float) -> list[EngineEvent]:
    filters = json.dumps({"container": list(ids), "event": ["start", "kill", "die", "stop"]})
    try:
        end = {"stream": "false"}  # With ``until``, Podman ends the response before it has read its log.
        if not connection.is_podman:
            info = await connection.query("GET", "info")
            with connection.translated():
                end = {"until": f"{seconds_of(info.get('SystemTime')):.6f}"}
        query = {"filters": filters, "since": f"{since_s:.6f}", **end}
        return list(map(event_of, (await connection.send("GET", "events", params=query)).splitlines()))
    except Refused:  # The engine keeps no events, or its clock was set back.
        return []
