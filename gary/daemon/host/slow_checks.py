"""Tell a saturated disk from one that hangs. A home whose disk hangs gives up its last writes; a slow one must not."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

from gary.volumes.replication.snapshots import Store, WriteCheck

STEP_S = 3.0


class SlowChecks:
    """``check(store)`` writes to the store. ``written_bytes(store)`` counts what its device has finished writing."""

    def __init__(
        self, check: Callable[[Store], asyncio.Future[WriteCheck]], written_bytes: Callable[[Store], Awaitable[int]]
    ) -> None:
        self._check = check
        self._written_bytes = written_bytes
        self._running: dict[Store, asyncio.Future[WriteCheck]] = {}

    async def result(self, store: Store) -> WriteCheck:
        """Pass the check early if other writes finish while it waits. The next call then waits for the same write."""
        running = self._running[store] = self._running.get(store) or self._check(store)
        counts = set[int]()
        while not (await asyncio.wait([running], timeout=STEP_S))[0]:
            counts.add(await self._written_bytes(store))
            if len(counts) > 1:
                return WriteCheck()
        self._running.pop(store, None)
        return running.result()
