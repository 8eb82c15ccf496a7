"""Notice when the programs that private networks need are installed on a host that lacked them."""

from __future__ import annotations

import asyncio
import os
from pathlib import Path

from gary.network.base import HostNetwork

POLL_S = 5.0


async def wait_until_installed(network: HostNetwork, poll_s: float = POLL_S) -> None:
    """Return once a directory of ``PATH`` has changed, and ``network`` then has no obstacles.

    Checking at other times could take the tunnel's port from another program while that restarts.
    """
    checked = _modification_times()
    while True:
        await asyncio.sleep(poll_s)
        before, checked = checked, _modification_times()
        if checked != before and not await network.obstacles():
            return


def _modification_times() -> list[int]:
    return [Path(path).stat().st_mtime_ns for path in os.get_exec_path() if os.access(path, os.X_OK)]
