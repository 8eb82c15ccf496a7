"""Copy the log of a container that is about to be removed.

A kept container would pin its image and its volumes, hold its secrets, and could be started by hand. So only its log is
kept. The removal must not wait long, because the replacement may wait for it. An engine keeps sending a log that it has
opened, so the rest of a long one is copied after the removal.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections import Counter
from collections.abc import Callable, Collection, Coroutine
from contextlib import aclosing, suppress

from gary.core.io.past_requests import KEEP_S
from gary.daemon.past.log_files import LogFiles
from gary.runtime.base import Container, LogChunk, LogWindow, TimedLogRuntime
from gary.runtime.errors import ContainerMissing, LogUnreadable, RuntimeFailure

LINES_MAX = 200_000
"""Bounds the work for a log that is never rotated."""
COPY_WAIT_S = 0.25
"""How long a removal waits for the whole copy to be on disk."""
OPEN_WAIT_S = 5.0
"""How long a removal waits for the first line. Without that, the log is given up."""
COPY_S_MAX = 120.0
EXIT_WAIT_S = 2.0
"""How long the agent's exit waits for the copies that are in progress. Leases run out while it restarts."""
SEGMENT_BYTES = 256 << 10
CHUNK_BYTES = 100
"""What a chunk counts besides its data. The core reads a segment in one input, so many short lines must not fit."""

_log = logging.getLogger("gary")


class LogKeeper:
    """``copied`` is awaited after each copy."""

    def __init__(
        self, files: LogFiles, counters: Counter[str], copied: Callable[[], Coroutine[None, None, None]]
    ) -> None:
        self._files = files
        self._counters = counters
        self._copied = copied
        self._copies: dict[asyncio.Task[None], str] = {}

    async def keep(self, runtime: TimedLogRuntime, owner: str, container: Container) -> None:
        """Return when the stopped ``container`` may be removed. A failure leaves a gap, and raises nothing."""
        is_open = asyncio.Event()
        copy = asyncio.create_task(self._copy_or_mark_gap(runtime, owner, container, is_open))
        self._copies[copy] = owner
        copy.add_done_callback(self._copies.pop)
        await asyncio.wait([copy], timeout=COPY_WAIT_S)
        try:
            await asyncio.wait_for(is_open.wait(), OPEN_WAIT_S)
        except TimeoutError:
            copy.cancel()

    async def finish(self, owners: Collection[str]) -> None:
        """Wait for the copies of ``owners``."""
        if copies := [copy for copy, owner in self._copies.items() if owner in owners]:
            await asyncio.wait(copies)

    async def close(self) -> None:
        if self._copies:
            await asyncio.wait(self._copies, timeout=EXIT_WAIT_S)
        for copy in self._copies:
            copy.cancel()
        await asyncio.gather(*self._copies, return_exceptions=True)

    async def _copy_or_mark_gap(
        self, runtime: TimedLogRuntime, owner: str, container: Container, is_open: asyncio.Event
    ) -> None:
        gap_until_s = time.time()
        try:
            async with asyncio.timeout(COPY_S_MAX):
                gap_until_s = await self._copy(runtime, owner, container, is_open)
        except (ContainerMissing, LogUnreadable):  # It has no log, as with the logging driver ``none``.
            gap_until_s = 0.0
        except (RuntimeFailure, OSError) as error:
            _log.warning("cannot keep the log of container %s: %s", container.name, str(error) or "it took too long")
        finally:
            is_open.set()
            if gap_until_s > time.time() - KEEP_S:
                self._counters["logs_incomplete"] += 1
                with suppress(OSError):  # The disk has just refused the log too.
                    await asyncio.to_thread(self._files.mark_gap, owner, container.labels.slot, gap_until_s)
            await self._copied()

    async def _copy(self, runtime: TimedLogRuntime, owner: str, container: Container, is_open: asyncio.Event) -> float:
        """Return the time up to which lines were left out, or 0."""
        segment: list[LogChunk] = []
        slot = container.labels.slot
        count = first_ns = at_ns = number = size_bytes = 0

        async def write() -> None:
            if segment and at_ns / 10**9 > time.time() - KEEP_S:
                await asyncio.to_thread(self._files.write, owner, slot, container.id, number, segment)

        async with aclosing(runtime.timed_logs(container.id, LogWindow(), follow=False, tail=LINES_MAX)) as chunks:
            async for chunk in chunks:
                is_open.set()
                at_ns = chunk.at_ns or at_ns or time.time_ns()
                first_ns, count = first_ns or at_ns, count + 1
                segment.append(chunk if chunk.at_ns else LogChunk(chunk.stream, chunk.data, at_ns))
                size_bytes += CHUNK_BYTES + len(chunk.data)
                if size_bytes >= SEGMENT_BYTES:
                    if not number:  # The agent may be killed before it has the last lines, which matter most.
                        await asyncio.to_thread(self._files.mark_gap, owner, slot, time.time(), container.id)
                    await write()
                    segment, number, size_bytes = [], number + 1, 0
        is_open.set()
        await write()
        if number:
            await asyncio.to_thread(self._files.close_gap, owner, slot, container.id)
        return first_ns / 10**9 if count >= LINES_MAX else 0.0
