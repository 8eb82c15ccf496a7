"""Use the blocking client from an event loop."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import TypeVar

from gary.docker_client.client import EngineApi

T = TypeVar("T")


class EngineThreads:
    """Up to ``count`` threads for calls of ``engine``. A hanging engine would block the loop's default executor."""

    def __init__(self, engine: EngineApi, count: int) -> None:
        self._engine = engine
        self._pool = ThreadPoolExecutor(count, "engine")

    async def run(self, work: Callable[..., T], *arguments: object) -> T:
        """Return the result of ``work``. If the caller is cancelled, ``work`` continues until ``close``."""
        return await asyncio.get_running_loop().run_in_executor(self._pool, work, *arguments)

    def close(self) -> None:
        """Make the running calls fail, without waiting for them. The client cannot be used again."""
        self._pool.shutdown(wait=False, cancel_futures=True)
        self._engine.interrupt()

    async def join(self) -> None:
        """Close, and wait until no thread uses a connection any more."""
        self.close()
        await asyncio.to_thread(self._pool.shutdown)
