"""Follows an engine's events, and says when its containers must be listed again."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncGenerator
from contextlib import aclosing

from gary.runtime.docker import container_config
from gary.runtime.docker.connection import NAME, Connection
from gary.runtime.docker.inventory import Inventory, remember
from gary.runtime.docker.other_writers import OtherWriters
from gary.runtime.errors import (
    EngineUnavailable,
)


class Events:
    def __init__(self, connection: Connection, inventory: Inventory, other_writers: OtherWriters) -> None:
        self._connection = connection
        self._inventory = inventory
        self._other_writers = other_writers
        self._own_events: dict[str, str] = {}

    def expect(self, container_id: str, action: str) -> None:
        """Skip the container's next event if it is ``action``. This runtime causes it, and reports the result."""
        remember(self._own_events, container_id, action)

    def cancel_expected(self, container_id: str) -> None:
        """Undo ``expect`` after a failed request. It may have had its effect, and the event may have been skipped."""
        self._own_events.pop(container_id, None)
        self._inventory.poll_is_due.set()

    async def changes(self) -> AsyncGenerator[None, None]:
        """Yield on every container event, and poll after a container is unpaused.

        The event of a start that this runtime has requested is skipped. The caller of ``start`` gets the container
        anyway, and a listing costs the containerd image store an image lookup for each container on the host.

        Docker keeps reporting an unpaused container as unhealthy, so it sends no event if the check then really fails.
        """
        async with aclosing(self._events()) as events:
            await anext(events)
            yield None
            event = asyncio.ensure_future(anext(events))
            poll = asyncio.create_task(self._inventory.poll_is_due.wait())
            try:
                while True:
                    await asyncio.wait({event, poll}, return_when=asyncio.FIRST_COMPLETED)
                    if event.done():
                        event.result()
                        event = asyncio.ensure_future(anext(events))
                    if poll.done():
                        self._inventory.poll_is_due.clear()
                        poll = asyncio.create_task(self._inventory.poll_is_due.wait())
                    yield None
            finally:
                event.cancel()
                poll.cancel()
                await asyncio.gather(event, poll, return_exceptions=True)

    async def _events(self) -> AsyncGenerator[None, None]:
        try:
            async with self._connection.stream("events", {"filters": json.dumps(container_config.EVENTS)}) as content:
                self._own_events.clear()
                self._other_writers.forget()
                yield None
                async for line in self._connection.lines(content):
                    event = container_config.event_of(line)
                    if event.action == "kill" and not event.ended:
                        continue  # If the signal ends the container, another event follows.
                    is_known = event.container_id in self._inventory.details
                    is_own = self._own_events.pop(event.container_id, None) == event.action
                    if is_own and (event.action == "start" or not is_known):  # A listing may have seen a deleted one.
                        continue
                    is_other = event.action == "rename" or (not is_known and event.action in ("start", "die", "died"))
                    if is_other:
                        self._other_writers.forget(event.container_id)
                    if not event.has_our_label and not is_known and not (is_other and self._inventory.has_data):
                        continue
                    if event.ended:
                        # Drop the cached details. If the container restarts before the next listing, they would look
                        # current.
                        self._inventory.details.pop(event.container_id, None)
                    yield None
                raise EngineUnavailable(NAME, "the engine closed the event stream")
        except EngineUnavailable:
            self._connection.forget_version()
            raise
