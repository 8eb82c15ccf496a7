"""Runs the Compose ``post_start`` and ``pre_stop`` hooks in a container with ``docker exec``.

The ``pre_stop`` hooks are stored in a container label, because the service's spec may be gone when the container stops.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Any, Final

from gary.spec import Hook

SendRequest = Callable[[str, str, object], Awaitable[Mapping[str, Any]]]
"""Sends a request (method, path, body) to the engine and returns the JSON response."""

_POLL_S: Final = 0.1


def executions(hooks: Sequence[Hook]) -> list[dict[str, Any]]:
    """Convert hooks to request bodies for the engine's ``exec`` endpoint."""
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


async def run(send: SendRequest, container_id: str, bodies: Sequence[Mapping[str, Any]], limit_s: float) -> str:
    """Run hook commands in order until one fails. Return its error message, or an empty string if all succeed."""
    try:
        async with asyncio.timeout(limit_s):
            for body in bodies:
                if code := await _exit_code(send, container_id, body):
                    return f"{body['Cmd'][0][:64]} exited with code {code}"
    except TimeoutError:
        return f"the hook timed out after {limit_s:g} s"
    return ""


async def _exit_code(send: SendRequest, container_id: str, body: Mapping[str, Any]) -> int:
    created = await send("POST", f"containers/{container_id}/exec", body)
    await send("POST", f"exec/{created['Id']}/start", {"Detach": True})
    while True:
        state = await send("GET", f"exec/{created['Id']}/json", None)
        if not state["Running"] and state["ExitCode"] is not None:
            return int(state["ExitCode"])
        await asyncio.sleep(_POLL_S)
