"""Notice that containers have exited before their engine reports it.

An engine that shuts down stops its containers, but answers no new request. Under systemd, such a request gets no error
either, because ``docker.socket`` queues it for the next engine.

A working engine reports an exit a few tenths of a second late. That matters after a start, when a container is about
to count as healthy. Nothing is polled at other times.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from typing import Final

from gary.runtime.base import Container, ContainerState, ProgramRuntime

POLL_S: Final = 0.25
START_POLL_S: Final = 0.1
START_POLLS: Final = 10
"""These polls cover the second after which a container without a health check counts as healthy."""


class ExitWatch:
    """``report`` gets the containers that the engine last showed as running, but that have exited or are stopping.

    Only a container whose process was once seen can count, because the engine may run on another host.
    """

    def __init__(self, runtime: ProgramRuntime, report: Callable[[frozenset[str]], None]) -> None:
        self._runtime = runtime
        self._report = report
        self._seen: set[str] = set()
        self._exited: frozenset[str] = frozenset()
        self._is_awaited = False
        self._start_polls = 0
        self._may_poll = asyncio.Event()

    def await_engine(self) -> None:
        """Poll until the next call of ``listed``."""
        self._is_awaited = True
        self._may_poll.set()

    def started(self) -> None:
        """Poll for a short time, because a container has just started."""
        self._start_polls = START_POLLS
        self._may_poll.set()

    async def listed(self, containers: Iterable[Container]) -> None:
        self._is_awaited = False
        self._seen &= {container.id for container in containers if container.state is ContainerState.RUNNING}
        await self.check()

    async def check(self) -> None:
        """Look at the processes now. Call this after containers have started."""
        living = set(await self._runtime.living())
        self._seen |= living
        if (exited := frozenset(self._seen - living)) != self._exited:
            self._exited = exited
            self._report(exited)

    async def run(self) -> None:
        while True:
            await self._may_poll.wait()
            await asyncio.sleep(START_POLL_S if self._start_polls else POLL_S)
            if self._is_awaited or self._start_polls:
                self._start_polls = max(0, self._start_polls - 1)
                await self.check()
            else:
                self._may_poll.clear()
