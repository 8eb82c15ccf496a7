"""Execute the core's requests for notifications. Each message gets its own short-lived process.

That process, ``sender_process``, takes up to about 60 MB.
"""

from __future__ import annotations

import asyncio
import json
from asyncio.subprocess import DEVNULL, PIPE
from collections.abc import Mapping
from dataclasses import asdict
from importlib.util import find_spec
from pathlib import Path

from gary.core.io.io_requests import DiskSpace, IoFailure
from gary.core.notifications.io_requests import SEND_TIMEOUT_S, CheckUrl, MeasureDisks, SendMessage
from gary.daemon.host.disk_space import disk_spaces
from gary.daemon.io_failures import fails_with
from gary.runtime.base import ContainerRuntime
from gary.system.child_processes import start_module

PROCESSES_MAX = 16
"""Enough for a message and a test to every receiver."""
LIBRARIES = (
    *("apprise", "certifi", "charset_normalizer", "idna", "markdown", "oauthlib", "requests", "requests_oauthlib"),
    *("urllib3", "yaml"),
)
"""What only the notifier imports."""


class Notifications:
    def __init__(
        self, state_dir: Path, runtimes: Mapping[str, ContainerRuntime], timeout_s: float = SEND_TIMEOUT_S
    ) -> None:
        self._state_dir = state_dir
        self._runtimes = runtimes
        self._timeout_s = timeout_s
        self._running = 0
        for name in LIBRARIES:
            find_spec(name)  # This pins its code without loading it, so that messages still go out during an upgrade.

    async def check_url(self, request: CheckUrl) -> str | IoFailure:
        return await self._run({"action": "check", **asdict(request)})

    async def send(self, request: SendMessage) -> IoFailure | None:
        error = await self._run({"action": "send", "is_heartbeat": request.message is None, **asdict(request)})
        if isinstance(error, IoFailure):
            return error
        return IoFailure(error) if error else None

    @fails_with(OSError)
    async def measure_disks(self, request: MeasureDisks) -> list[DiskSpace]:
        return await asyncio.to_thread(disk_spaces, self._state_dir, self._runtimes.values())

    async def _run(self, job: Mapping[str, object]) -> str | IoFailure:
        """Return the notifier's error, or an empty string. Its stderr is dropped, because it may contain the URL."""
        if self._running >= PROCESSES_MAX:
            return IoFailure("too many messages are being sent")
        self._running, child = self._running + 1, None
        try:
            async with asyncio.timeout(self._timeout_s):
                child = await start_module(
                    "gary.daemon.notifications.sender_process", stdin=PIPE, stdout=PIPE, stderr=DEVNULL
                )
                output, _ = await child.communicate(json.dumps(job).encode())
        except TimeoutError:
            return IoFailure(f"no response within {self._timeout_s:g} s")
        except (OSError, ImportError) as error:
            return IoFailure(f"cannot start a process: {error}")
        finally:
            self._running -= 1
            if child is not None and child.returncode is None:
                child.kill()
                await child.wait()
        if child.returncode:
            hint = "if Gary was just upgraded, restart the agent"
            return IoFailure(f"the sending process exited with code {child.returncode}; {hint}")
        return output.decode(errors="replace")
