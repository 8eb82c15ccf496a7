"""Detect changes to the modes or owners of mounted files. Uses inotify, so there is no polling."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
from collections.abc import Awaitable, Callable, Iterable
from pathlib import Path

from gary.system.syscalls import open_inotify, watch_attributes

SETTLE_S = 1.0
"""The delay that lets a recursive ``chmod`` finish before modes are restored. A slower one triggers a second pass."""

_log = logging.getLogger(__name__)


class ModeWatch:
    """Watches directories for permission changes, and calls ``repair`` shortly after one. Calls never overlap."""

    def __init__(self, repair: Callable[[], Awaitable[None]]) -> None:
        self._repair = repair
        self._inotify: int | None = None
        self._has_changed = asyncio.Event()
        self._task: asyncio.Task[None] | None = None

    def add(self, directories: Iterable[Path]) -> None:
        try:
            if self._inotify is None:
                self._inotify = open_inotify()
                asyncio.get_running_loop().add_reader(self._inotify, self._read, self._inotify)
                self._task = asyncio.create_task(self._run())
            for directory in directories:
                watch_attributes(self._inotify, directory)
        except OSError as error:
            _log.warning(
                "cannot watch mounted files for permission changes: %s; permissions are restored only when the agent "
                "or a container starts",
                error.strerror,
            )

    async def close(self) -> None:
        if self._inotify is not None and self._task is not None:
            asyncio.get_running_loop().remove_reader(self._inotify)
            os.close(self._inotify)
            self._task.cancel()
            await asyncio.wait([self._task])

    def _read(self, inotify: int) -> None:
        with contextlib.suppress(BlockingIOError):
            os.read(inotify, 2**16)
            self._has_changed.set()

    async def _run(self) -> None:
        while await self._has_changed.wait():
            await asyncio.sleep(SETTLE_S)
            self._has_changed.clear()
            await self._repair()
