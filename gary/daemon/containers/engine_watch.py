"""Follow one container engine, and report its containers to the agent."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncGenerator, Callable, Collection, Coroutine, Iterator, Sequence
from contextlib import aclosing, contextmanager
from typing import TYPE_CHECKING, Protocol, runtime_checkable

from gary.daemon.containers.exit_watch import ExitWatch
from gary.daemon.containers.listings import Listings
from gary.model.identity import NodeId
from gary.runtime.base import Capacity, Container, ContainerRuntime, ContainerState, ProgramRuntime
from gary.runtime.errors import EngineUnavailable, RuntimeFailure
from gary.runtime.other_writers import SharedRuntime

if TYPE_CHECKING:
    from gary.core.agent import Agent
    from gary.core.io.effects import Effect
    from gary.runtime.other_containers import OtherWriter

ENGINE_RETRY_S = 1.0
PROGRAMS_PAUSE_S = 3.0
"""The interval between checks of which container processes are still alive while their engine is down."""
OBSERVE_PAUSE_S = 0.1
OBSERVE_PAUSES_MAX = 20
CONTAINERS_PER_SPOT_CHECK = 5
"""For each this many containers, a spot check replaces one more routine listing, whose cost grows with their number."""
SPOT_CHECKS_MAX = 9

_log = logging.getLogger("gary")
Input = Callable[["Agent", float], list["Effect"]]
"""A function that passes one input to the agent at the given time, and returns the effects."""


@runtime_checkable
class _SpotCheckedRuntime(ProgramRuntime, Protocol):
    async def list_newest(self) -> None:
        """Have the engine list one container, which fails or hangs as a full listing would."""


class EngineWatch:
    def __init__(self, name: str, runtime: ContainerRuntime, enqueue: Callable[[Input], None]) -> None:
        self.listings = Listings()
        self._name = name
        self._runtime = runtime
        self._enqueue = enqueue
        self._nodes: tuple[NodeId, ...] = ()
        self._operations_running = 0
        self._may_have_changed = True
        """Whether there was an event, an operation or a request since the last listing began."""
        self._refresh_needed, self._others_due, self._engine_down = asyncio.Event(), asyncio.Event(), asyncio.Event()
        self._exits = ExitWatch(runtime, self._report_exits) if isinstance(runtime, ProgramRuntime) else None

    def loops(self) -> Iterator[Coroutine[None, None, None]]:
        """Yield what must run for as long as the agent does."""
        yield self._watch()
        if isinstance(self._runtime, SharedRuntime):
            yield self._watch_other_writers(self._runtime)
        if isinstance(self._runtime, ProgramRuntime):
            yield self._watch_programs(self._runtime)
        if self._exits is not None:
            yield self._exits.run()

    def is_down(self) -> bool:
        return self._engine_down.is_set()

    def refresh(self, nodes: tuple[NodeId, ...], *, is_routine: bool = False) -> None:
        """List the containers of ``nodes`` soon, and after each later event."""
        self._may_have_changed |= not is_routine or nodes != self._nodes
        self._nodes = nodes
        self._refresh_needed.set()

    @contextmanager
    def operation(self) -> Iterator[None]:
        self._operations_running += 1
        try:
            yield
        finally:
            self._operations_running -= 1
            self._may_have_changed = True

    async def note_start(self) -> None:
        if self._exits is not None:
            self._exits.started()
            if not self._operations_running:
                await self._exits.check()

    async def list_containers(self, capacity: Capacity | None) -> Sequence[Container]:
        """Without ``capacity``, the agent keeps the last one. Raises ``RuntimeFailure``."""
        with self.listings.during() as corrected:
            found = [c for node in self._nodes for c in await self._runtime.containers(node)]
        containers = corrected(found)
        self._engine_down.clear()
        self._enqueue(lambda agent, now: agent.observed(self._name, containers, capacity, now, ""))
        if self._exits is not None:
            await self._exits.listed(containers)
        self._others_due.set()
        return containers

    async def _watch(self) -> None:
        while True:
            try:
                await self._follow_events()
            except RuntimeFailure as error:
                self._report_failure(str(error))
                if self._exits is not None:
                    self._exits.await_engine()
            await asyncio.sleep(ENGINE_RETRY_S)

    async def _follow_events(self) -> None:
        capacity = await self._runtime.capacity()
        async with aclosing(self._runtime.changes()) as changes:
            await anext(changes)
            # The end of the stream also ends a listing, which ``docker.socket`` would keep for the next engine.
            tasks = asyncio.create_task(self._listen(changes)), asyncio.create_task(self._list_on_request(capacity))
            try:
                done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
                for task in done:
                    task.result()
            finally:
                for task in tasks:
                    task.cancel()
                await asyncio.gather(*tasks, return_exceptions=True)
        raise EngineUnavailable(self._name, "the event stream closed")

    async def _listen(self, changes: AsyncGenerator[None, None]) -> None:
        async for _ in changes:
            self.refresh(self._nodes)
            self._others_due.set()

    async def _list_on_request(self, capacity: Capacity | None) -> None:
        while True:
            if self._exits is not None:
                self._exits.await_engine()
            await self._debounce()
            self._refresh_needed.clear()
            self._may_have_changed = False
            containers, capacity = await self.list_containers(capacity), None
            await self._refresh_needed.wait()
            await self._spot_check_while_unchanged(containers)

    async def _spot_check_while_unchanged(self, containers: Sequence[Container]) -> None:
        """Answer routine requests by looking at the engine and the processes. Return when a listing is due."""
        if self._exits is None or not isinstance(self._runtime, _SpotCheckedRuntime):
            return
        running = {container.id for container in containers if container.state is ContainerState.RUNNING}
        for _ in range(min(SPOT_CHECKS_MAX, len(containers) // CONTAINERS_PER_SPOT_CHECK)):
            if self._may_have_changed or running != set(await self._runtime.living()):
                return
            self._refresh_needed.clear()
            self._exits.await_engine()
            await self._runtime.list_newest()
            await self._exits.listed(containers)
            self._others_due.set()
            await self._refresh_needed.wait()

    async def _debounce(self) -> None:
        """Wait briefly for running container operations to finish, so that one listing covers a burst of events.

        The delay is harmless, because the agent receives the results of its own operations directly.
        """
        for _ in range(OBSERVE_PAUSES_MAX):
            await asyncio.sleep(OBSERVE_PAUSE_S)
            if not self._operations_running:
                return

    async def _watch_programs(self, runtime: ProgramRuntime) -> None:
        """While the engine is down, periodically report to the agent which containers still have a running process."""
        while True:
            await self._engine_down.wait()
            self._report_programs(await runtime.living())
            await asyncio.sleep(PROGRAMS_PAUSE_S)

    async def _watch_other_writers(self, runtime: SharedRuntime) -> None:
        """Report the containers outside Gary after each event and listing. A stuck one must not delay listings."""
        while True:
            await self._others_due.wait()
            self._others_due.clear()
            try:
                self._report_other_writers(await runtime.other_writers())
            except RuntimeFailure as error:
                _log.warning("cannot list the containers outside Gary: %s", error)

    def _report_failure(self, reason: str) -> None:
        self._engine_down.set()
        self._enqueue(lambda agent, now: agent.observed(self._name, None, None, now, reason))

    def _report_programs(self, living: Collection[str]) -> None:
        self._enqueue(lambda agent, now: agent.programs_seen(self._name, living, now))

    def _report_exits(self, exited: Collection[str]) -> None:
        # While the runtime lists the containers of one node ID, it does not know those of the others.
        known = exited if len(self._nodes) == 1 else ()
        self._enqueue(lambda agent, now: agent.programs_exited(self._name, known, now))

    def _report_other_writers(self, others: Sequence[OtherWriter]) -> None:
        self._enqueue(lambda agent, now: agent.other_writers_seen(others, now))
