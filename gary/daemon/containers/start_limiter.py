"""Limit how many containers are started at once.

An engine starts a hundred containers no faster if it gets all requests together. But their processes then leave the
agent so little CPU time that peers declare it dead.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

STARTS_MIN = 4
SLOW_START_S = 10.0
"""A start that takes longer no longer counts, so that a slow pull or a hanging mount does not block the others."""


class StartLimiter:
    """Admits one start per CPU at a time, and at least ``STARTS_MIN``, in the order of the requests."""

    def __init__(self, starts_max: int = 0, slow_start_s: float = SLOW_START_S) -> None:
        self._permits = asyncio.Semaphore(starts_max or max(STARTS_MIN, os.cpu_count() or 0))
        self._slow_start_s = slow_start_s

    @asynccontextmanager
    async def turn(self) -> AsyncIterator[None]:
        await self._permits.acquire()
        is_held = True

        def release() -> None:
            nonlocal is_held
            if is_held:
                is_held = False
                self._permits.release()

        timer = asyncio.get_running_loop().call_later(self._slow_start_s, release)
        try:
            yield
        finally:
            timer.cancel()
            release()
