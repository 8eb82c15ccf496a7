"""Reads the logs of containers from the engine's raw streams.

aiodocker's readers do not report which stream a line belongs to, or how the stream ended.
"""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import AsyncGenerator, Collection, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Final

from gary.runtime.base import (
    LogChunk,
    LogWindow,
)
from gary.runtime.docker import container_config, logs
from gary.runtime.docker.connection import Connection, Refused
from gary.runtime.docker.inventory import Inventory
from gary.runtime.errors import (
    ContainerMissing,
    LogUnreadable,
)

if TYPE_CHECKING:
    from aiohttp import StreamReader


LOGS_MAX: Final = 256
"""Maximum number of logs that are read concurrently; further readers wait. Each open log uses one connection."""
LOG_SILENCE_S: Final = 1.0
"""A followed log ends after this long without data once its window is over. The engine would wait for another line."""


class LogReader:
    def __init__(self, connection: Connection, inventory: Inventory) -> None:
        self._connection = connection
        self._inventory = inventory
        self._log_readers = asyncio.Semaphore(LOGS_MAX)

    def read_window(
        self, container_id: str, window: LogWindow, *, follow: bool, tail: int | None, since_s: float = 0.0
    ) -> AsyncGenerator[LogChunk, None]:
        is_over = window.until_s <= time.time()
        if tail and is_over:
            # The engine takes the last lines of the whole log first, and then drops those that are too new.
            return logs.last_lines(
                lambda: self.read(container_id, window, follow=False, tail=None, since_s=since_s), tail
            )
        return self.read(container_id, window, follow=follow and not is_over, tail=tail, since_s=since_s)

    async def read(
        self, container_id: str, window: LogWindow | None, *, follow: bool, tail: int | None, since_s: float
    ) -> AsyncGenerator[LogChunk, None]:
        """Yield a container's log. With a ``window``, yield only the lines in it, with their times."""
        parameters = {"stdout": 1, "stderr": 1, "follow": int(follow), "tail": "all" if tail is None else tail}
        frames, until_s = logs.LogFrames(), math.inf
        first_s = self._inventory.first_line_s(container_id, since_s) if since_s else 0.0
        if window is not None:
            frames, first_s, until_s = logs.TimedLogFrames(), max(first_s, window.since_s), window.until_s
            parameters["timestamps"] = 1
        if first_s:
            parameters["since"] = f"{first_s:.6f}"
        if until_s < math.inf:
            parameters["until"] = f"{max(until_s, 1.0):.6f}"  # To the engine, 0 means no limit.
        try:
            async with (
                self._log_readers,
                self._connection.stream(f"containers/{container_id}/logs", parameters) as content,
            ):
                while data := await self._read_until(content, until_s if follow else math.inf):
                    for chunk in frames.feed(data):
                        yield chunk
        except Refused as error:
            if error.status == 404:
                raise ContainerMissing(container_id) from error
            raise LogUnreadable(container_config.log_error_message(error.detail)) from error

    async def _read_until(self, content: StreamReader, until_s: float) -> bytes:
        """Return the next data of a stream, or none if it has ended or is silent after the Unix time ``until_s``."""
        if until_s == math.inf:
            return await self._connection.read(content)
        try:
            async with asyncio.timeout(max(0.0, until_s - time.time()) + LOG_SILENCE_S):
                return await self._connection.read(content)
        except TimeoutError:
            return b""

    async def unrotated(self, container_ids: Collection[str]) -> Mapping[str, int | None]:
        paths = await self._inventory.read_each(container_ids, "json", {}, logs.unrotated_path)
        return {id: await asyncio.to_thread(self._log_size_bytes, id, path) for id, path in paths.items()}

    def _log_size_bytes(self, container_id: str, path: str) -> int | None:
        """Return the size of a log file. The API does not report it, and usually only root may look at the file."""
        try:
            return Path(path).stat().st_size if container_id in path else None
        except OSError:
            return None
