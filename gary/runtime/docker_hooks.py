"""Commands that run in a container after its start and before its stop.

A container carries those for its stop in a label, because whoever stops it may not have its service any more.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Mapping, Sequence
from typing import Any, Final

import aiodocker
from aiodocker.exceptions import DockerError

from gary.runtime.docker_errors import in_short
from gary.spec import Hook

_PAUSE_S: Final = 0.1


def executions(hooks: Sequence[Hook]) -> list[dict[str, Any]]:
    """Each as the engine's ``exec`` takes it."""
    return [
        {
            "Cmd": list(hook.command),
            "User": hook.user,
            "Privileged": hook.privileged,
            "WorkingDir": hook.working_dir,
            "Env": [f"{name}={value}" for name, value in hook.environment],
        }
        for hook in hooks
    ]


async def run(docker: aiodocker.Docker, container_id: str, bodies: Sequence[Mapping[str, Any]], limit_s: float) -> str:
    """Run one after the other until one fails, and say why it did; empty: none did."""
    try:
        async with asyncio.timeout(limit_s):
            for body in bodies:
                if code := await _exit_code(docker, container_id, body):
                    return f"{body['Cmd'][0][:64]} ended with code {code}"
    except TimeoutError:
        return f"it did not end within {limit_s:g} s"
    except DockerError as error:
        return in_short(error.message)
    return ""


async def _exit_code(docker: aiodocker.Docker, container_id: str, body: Mapping[str, Any]) -> int:
    made = await docker._query_json(f"containers/{container_id}/exec", "POST", data=body)
    detached, headers = json.dumps({"Detach": True}), {"Content-Type": "application/json"}
    async with docker._query(f"exec/{made['Id']}/start", "POST", data=detached, headers=headers):
        pass
    while True:
        told = await docker._query_json(f"exec/{made['Id']}/json")
        if not told["Running"] and told["ExitCode"] is not None:
            return int(told["ExitCode"])
        await asyncio.sleep(_PAUSE_S)
