"""Runs the Compose ``post_start`` and ``pre_stop`` hooks in a container with ``docker exec``.

It is imported only when a hook runs.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Sequence
from contextlib import closing

from gary.docker_client.client import Json
from gary.docker_client.containers import ContainerApi, Exec
from gary.docker_client.threads import EngineThreads
from gary.runtime.docker.connection import Connection, Refused
from gary.runtime.docker.errors import shorten_error
from gary.runtime.redaction import Confidential


async def run(connection: Connection, container_id: str, bodies: Sequence[Json], limit_s: float) -> str:
    """Run hook commands in order until one fails. Return its error message, or an empty string if all succeed."""
    engine = ContainerApi(connection.url, container_id)
    variables = (entry.partition("=")[2] for body in bodies for entry in body.get("Env", ()))
    confidential = Confidential.of((body["Cmd"] for body in bodies), variables)
    try:
        async with asyncio.timeout(limit_s):
            with closing(EngineThreads(engine, 1)) as threads, connection.translated():
                for body in bodies:
                    if code := await threads.run(_exit_code, engine, body, limit_s, connection.is_podman):
                        return f"{confidential.removed_from(body['Cmd'][0])[:64]} exited with code {code}"
    except TimeoutError:
        return f"the hook timed out after {limit_s:g} s"
    except Refused as error:
        return shorten_error(error.detail, confidential)
    return ""


def _exit_code(engine: ContainerApi, body: Json, limit_s: float, is_podman: bool) -> int | None:
    # The caller's timeout comes first.
    command = Exec(engine, {**body, "AttachStdout": is_podman, "AttachStderr": is_podman}, timeout_s=limit_s + 1)
    if is_podman:  # Podman 4.3 still reports a detached command as running after it has exited.
        with command.start() as attachment:
            for _ in attachment.output():
                pass
    else:
        command.start_detached()
    return command.exit_code(math.inf)
