"""Lists and inspects Gary's containers, and remembers what the engine does not keep about them.

Listing takes one request, plus one inspection for each container that changed since the previous listing, and two more
for each new exit.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import replace
from typing import Any, Final, TypeVar

from gary.docker_client.client import REQUEST_S_MAX
from gary.model.identity import is_one_off
from gary.runtime.base import (
    Container,
    ContainerState,
    VolumeLabels,
)
from gary.runtime.docker import container_config
from gary.runtime.docker.connection import NAME, Connection, Refused
from gary.runtime.docker.container_config import ExitCause
from gary.runtime.docker.stops import cause_of_exit
from gary.runtime.errors import (
    ContainerMissing,
    EngineUnavailable,
    StartRefused,
)

REMEMBERED_MAX: Final = 1000
"""Size limit of each cache for data that the engine does not keep, such as a container's creation warnings."""
HEALTH_POLL_S: Final = 1.0
"""Interval for polling an unpaused container until the engine reports its health correctly again."""
INSPECTIONS_MAX: Final = 128
"""Maximum number of concurrent requests for the usage or the log settings of containers."""

K = TypeVar("K")
V = TypeVar("V")


class Inventory:
    """What is known about the containers of one engine. ``details``, ``warnings`` and ``runs`` are keyed by ID."""

    def __init__(self, connection: Connection) -> None:
        self.details: dict[str, container_config.Detail] = {}
        self.warnings: dict[str, str] = {}
        self.hook_failures: dict[str, str] = {}
        """Why a container was killed after its last start."""
        self.runs: dict[str, tuple[float, float]] = {}
        """On the engine's clock: a time between a container's last two runs, and the start of its last run."""
        self.previous_volumes: dict[VolumeLabels, dict[str, str]] = {}
        """The anonymous volumes of each slot's previous container, by mount path. They may have no labels."""
        self.has_data = False
        """Whether a container of Gary has had a writable mount. Until then, other containers do not matter."""
        self.poll_is_due = asyncio.Event()
        """Set if a container may have changed without an event."""
        self._connection = connection
        self._inspections = asyncio.Semaphore(INSPECTIONS_MAX)
        self._poll: asyncio.TimerHandle | None = None

    def forget(self, container_id: str) -> None:
        for known in (self.details, self.warnings, self.hook_failures, self.runs):
            known.pop(container_id, None)

    async def containers(self, node: str | None) -> Sequence[Container]:
        label = container_config.LABEL_DEPLOYMENT if node is None else f"{container_config.LABEL_NODE}={node}"
        # Docker 20.10 accepts no new connection while it shuts down, but lists stopping containers as running.
        async with self._connection.engine(REQUEST_S_MAX):
            await self._connection.ping()
        entries = await self._connection.containers(all=True, filters={"label": [label]})
        with self._connection.translated():
            listed = [summary for summary in map(container_config.summary_of, entries) if summary is not None]
        present = {summary.id for summary in listed}
        self.details = {key: detail for key, detail in self.details.items() if key in present}
        containers = [await self._container(summary) for summary in listed]
        found = [await self._with_cause_of_exit(container) for container in containers if container is not None]
        if any(self.details[c.id].inferred_health and not c.is_paused for c in found if c.id in self.details):
            self._poll_soon()
        return sorted(found, key=lambda c: (c.name, c.id))

    async def _with_cause_of_exit(self, container: Container) -> Container:
        id, detail = container.id, self.details.get(container.id)
        if container.state is not ContainerState.EXITED or is_one_off(container.labels.slot):
            return container
        cause, signalled_at_s = (None, 0.0) if detail is None else (detail.exit_cause, detail.signalled_at_s)
        if cause is None:
            cause, signalled_at_s = await cause_of_exit(self._connection, id, container.started_at_s)
            if detail is not None and self.details.get(id) is detail:
                self.details[id] = replace(detail, exit_cause=cause, signalled_at_s=signalled_at_s)
        return replace(
            container,
            reason=self.hook_failures.get(id, container.reason),
            is_stopped_by_hand=cause is ExitCause.STOP,
            signalled_at_s=signalled_at_s,
            has_exited_by_itself=cause is ExitCause.PROGRAM,
        )

    def _poll_soon(self) -> None:
        if self._poll is not None:
            self._poll.cancel()
        self._poll = asyncio.get_running_loop().call_later(HEALTH_POLL_S, self.poll_is_due.set)

    async def _container(self, summary: container_config.Summary) -> Container | None:
        """Return a listed container with its details, inspecting it unless they are cached. None if it was removed."""
        detail = self.details.get(summary.id)
        if detail is not None and detail.sign == summary.sign and detail.inferred_health is None:
            return summary.container(detail)
        try:
            return await self.inspect(summary.id)
        except ContainerMissing:
            return None

    async def inspect(self, id_or_name: str) -> Container | None:
        """Inspect a container. Return None if Gary does not manage it. Raises ``ContainerMissing``."""
        try:
            async with self._connection.engine(REQUEST_S_MAX) as docker:
                read = container_config.inspected(await docker.containers.container(id_or_name).show(), self.details)
        except Refused as error:
            if error.status == 404:
                raise ContainerMissing(id_or_name) from error
            raise
        if read is None:
            return None
        summary, detail = read
        self.has_data |= detail.has_writable_mounts
        detail = replace(detail, warning=self.warnings.get(summary.id, detail.warning))
        self.details[summary.id] = detail.following(self.details.get(summary.id))
        return summary.container(detail)

    async def inspect_new(self, container_id: str) -> Container:
        """Inspect a container that was just created or started."""
        try:
            container = await self.inspect(container_id)
        except ContainerMissing as error:
            raise StartRefused("another program removed the container while it was starting") from error
        if container is None:
            raise EngineUnavailable(NAME, "the new container does not have the labels that it was created with")
        return container

    async def exists(self, name: str) -> bool:
        try:
            await self.inspect(name)
        except ContainerMissing:
            return False
        return True

    async def read_each(
        self, container_ids: Collection[str], path: str, query: Mapping[str, int], parse: Callable[[Any], V | None]
    ) -> dict[str, V]:
        """Request ``path`` for each container. Omit one that is gone or stopped, or for which ``parse`` gives None."""

        async def ask(id: str) -> V | None:
            async with self._inspections:
                return await self._connection.read_container(
                    f"{id}/{path}", lambda body: None if body is None else parse(body), 409, params=query
                )

        results = await asyncio.gather(*map(ask, container_ids), return_exceptions=True)
        found = {}
        for id, result in zip(container_ids, results, strict=True):
            if isinstance(result, BaseException):
                raise result
            if result is not None:
                found[id] = result
        return found

    async def engine_time_s(self) -> float:
        """Return the current time on the engine's clock.

        A time taken just before a restart is the only reliable boundary between two runs in a log. On a busy host, a
        run's last lines are dated after its exit, and the next run's first lines before its start.
        """
        async with self._connection.engine(REQUEST_S_MAX) as docker:
            return container_config.seconds_of((await docker.system.info()).get("SystemTime"))

    def first_line_s(self, container_id: str, started_at_s: float) -> float:
        after_s, until_s = self.runs.get(container_id, (0.0, 0.0))
        if after_s <= started_at_s <= until_s:
            return after_s
        return container_config.first_line_s(started_at_s, self.details.get(container_id))

    def remember_volumes(self, container: Container) -> None:
        """Remember the anonymous volumes of a container before its removal, so that its replacement gets them."""
        mounted = self.details[container.id].anonymous_volumes
        if not mounted or container.state is ContainerState.CREATED:
            return  # A container that never ran got its volumes from another one, which may still run.
        slot = container.labels.of_volumes
        if not is_one_off(container.labels.slot):
            remember(self.previous_volumes, slot, self.previous_volumes.get(slot, {}) | dict(mounted))

    def has_wrong_volumes(self, container: Container) -> bool:
        """Whether a container that has never run has other anonymous volumes than the replica's previous container.

        This happens if the engine has created its volumes, because it gives each container new ones.
        """
        mounted = dict(self.details[container.id].anonymous_volumes)
        left = self.previous_volumes.get(container.labels.of_volumes, {})
        is_new = container.state is ContainerState.CREATED
        return is_new and any(mounted.get(target, name) != name for target, name in left.items())


def remember(cache: dict[K, V], key: K, value: V) -> None:
    """Store a value in a bounded cache, and evict the oldest entry if the cache is full."""
    cache.pop(key, None)
    cache[key] = value
    if len(cache) > REMEMBERED_MAX:
        del cache[next(iter(cache))]
