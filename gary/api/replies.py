"""A bounded queue of the replies that one API client has not read yet.

Container logs, from this node and from others, pause while the queue is full, so no lines are lost. Events cannot be
paused. If they overflow the queue, the oldest items are dropped and the client receives the number of dropped items.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Mapping

from gary.core.io.effects import Reply

SIZE_BYTES_MAX = 4 * 1024 * 1024
ITEM_BYTES = 100
"""The estimated size of a queued item, not counting its strings."""


class Replies:
    """A queue of the replies to ``command``, of about ``size_bytes_max`` bytes. The last reply is never dropped."""

    def __init__(self, command: int, size_bytes_max: int = SIZE_BYTES_MAX) -> None:
        self._command = command
        self._size_bytes_max = size_bytes_max
        self._replies: deque[tuple[Reply, int]] = deque()
        """Each reply with its size."""
        self._size_bytes = 0
        self._lost = 0
        self._changed = asyncio.Event()

    def put(self, reply: Reply) -> None:
        self._replies.append((reply, size_bytes := _size_bytes(reply.item)))
        self._size_bytes += size_bytes
        while self._size_bytes > self._size_bytes_max and not self._replies[0][0].last:
            self._size_bytes -= self._replies.popleft()[1]
            self._lost += 1
        self._changed.set()

    async def get(self) -> Reply:
        """Wait for and return the next reply. If n replies were dropped before it, first return ``{"lost": n}``."""
        while not self._replies:
            await self._wait_for_change()
        if self._lost:
            lost, self._lost = self._lost, 0
            return Reply(self._command, {"lost": lost}, last=False)
        reply, size_bytes = self._replies.popleft()
        self._size_bytes -= size_bytes
        self._changed.set()
        return reply

    @property
    def is_full(self) -> bool:
        """Whether producers should pause: the queue is over half its limit. The other half is for replies in flight."""
        return self._size_bytes > self._size_bytes_max // 2

    async def wait_until_not_full(self) -> None:
        """Wait until the queue is no longer full."""
        while self.is_full:
            await self._wait_for_change()

    async def _wait_for_change(self) -> None:
        self._changed.clear()
        await self._changed.wait()


def _size_bytes(item: Mapping[str, object]) -> int:
    """Estimate the size of a stream item. Items are flat, except for a ``batch`` and a failure's log ``lines``."""
    lines = item.get("batch") or item.get("lines")
    flat = [item, *lines] if isinstance(lines, list) else [item]
    return ITEM_BYTES * len(flat) + sum([len(it) for each in flat for it in each.values() if type(it) is str])
