"""Pass inputs to the agent in short turns, so that the event loop can answer probes in between.

After a host's loss, the inputs of a hundred deployments arrive at once. If the loop handled them all in one iteration,
peers would get no reply for seconds, declare this node dead, and start its containers a second time.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable

TURN_S = 0.01
"""A turn ends with the first input that finishes after this long."""
PAUSE_S = 0.001
"""The time between two turns. Running a program takes ten iterations of the loop, which must not each wait for one."""
INPUTS_MAX = 4096
SIZE_BYTES_MAX = 8 << 20


class InputQueue:
    """A first-in, first-out queue of functions that each pass one input to the agent.

    Nothing is dropped. Beyond ``INPUTS_MAX`` or ``SIZE_BYTES_MAX``, ``put`` runs the oldest inputs itself, which slows
    the senders down. ``overflows`` counts those inputs.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.overflows = 0
        self._loop = loop
        self._waiting: deque[tuple[Callable[[], None], int]] = deque()
        self._size_bytes = 0
        self._turn: asyncio.Handle | None = None
        self._is_closed = False

    def __len__(self) -> int:
        return len(self._waiting)

    def put(self, run: Callable[[], None], size_bytes: int = 0) -> None:
        if self._is_closed:
            return
        self._waiting.append((run, size_bytes))
        self._size_bytes += size_bytes
        self._turn = self._turn or self._loop.call_soon(self._take_turn)
        while len(self._waiting) > INPUTS_MAX or self._size_bytes > SIZE_BYTES_MAX:
            self.overflows += 1
            self._run_next()

    def close(self) -> None:
        """Discard the waiting inputs and all later ones, because the agent is shutting down."""
        self._is_closed = True
        self._waiting.clear()

    def _take_turn(self) -> None:
        until = self._loop.time() + TURN_S
        try:
            while self._waiting and self._loop.time() < until:
                self._run_next()
        finally:  # A bug in handling one input must not stop the others.
            self._turn = self._loop.call_later(PAUSE_S, self._take_turn) if self._waiting else None

    def _run_next(self) -> None:
        run, size_bytes = self._waiting.popleft()
        self._size_bytes -= size_bytes
        run()
