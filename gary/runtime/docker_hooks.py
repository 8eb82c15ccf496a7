"""Commands that run in a container after its start and before its stop.

A container carries those for its stop in a label, because whoever stops it may not have its service any more.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Any, Final

from gary.spec import Hook

Ask = Callable[[str, str, object], Awaitable[Mapping[str, Any]]]
"""Sends method, path and body to the engine, and gives its answer."""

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


async def run(ask: Ask, container_id: str, bodies: Sequence[Mapping[str, Any]], limit_s: float) -> str:
    """Run one after the other until one fails, and say why it did; empty: none did."""
    try:
        async with asyncio.timeout(limit_s):
            for body in bodies:
                if code := await _exit_code(ask, container_id, body):
                    return f"{body['Cmd'][0][:64]} ended with code {code}"
    except TimeoutError:
        return f"it did not end within {limit_s:g} s"
    return ""


async def _exit_code(ask: Ask, container_id: str, body: Mapping[str, Any]) -> int:
    made = await ask("POST", f"containers/{container_id}/exec", body)
    await ask("POST", f"exec/{made['Id']}/start", {"Detach": True})
    while True:
        told = await ask("GET", f"exec/{made['Id']}/json", None)
        if not told["Running"] and told["ExitCode"] is not None:
            return int(told["ExitCode"])
        await asyncio.sleep(_PAUSE_S)
