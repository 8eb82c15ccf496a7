"""Lets concurrent callers share one lookup. Replicas start together, and inspecting an image costs the engine 20 ms."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Hashable
from typing import Generic, TypeVar

T = TypeVar("T")


class SharedLookups(Generic[T]):
    """The lookups in progress, by key. Nothing is cached beyond the end of a lookup."""

    def __init__(self) -> None:
        self._running: dict[Hashable, asyncio.Future[T | None]] = {}

    async def get(self, key: Hashable, look_up: Callable[[], Awaitable[T]]) -> T:
        """Return the result of the running lookup for ``key``, or else that of ``look_up``.

        A failure or a result of None is not shared: what was missing may have appeared since that lookup began.
        """
        if key in self._running:
            shared = await asyncio.shield(self._running[key])
            return await look_up() if shared is None else shared
        self._running[key] = asyncio.get_running_loop().create_future()
        found = None
        try:
            found = await look_up()
            return found
        finally:
            self._running.pop(key).set_result(found)
