"""Starts, freezes and stops containers.

Starting a new container takes four requests (inspect the image, create, start, inspect), and a few more if it has
data. An existing container is inspected only after the engine reports a name conflict.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import nullcontext, suppress
from functools import partial
from pathlib import Path
from typing import Any, Final

from gary.model.identity import is_one_off
from gary.runtime.base import (
    Container,
    ContainerState,
    StartRequest,
)
from gary.runtime.docker import container_config, networks
from gary.runtime.docker.bridges import Bridges
from gary.runtime.docker.connection import START_S_MAX, Connection, Refused
from gary.runtime.docker.creation import Creation
from gary.runtime.docker.errors import shorten_error
from gary.runtime.docker.events import Events
from gary.runtime.docker.images import DockerImages
from gary.runtime.docker.inventory import Inventory, remember
from gary.runtime.docker.pull_stream import Pulls
from gary.runtime.errors import (
    ContainerMissing,
    ImageMissing,
    NameTaken,
    PortTaken,
    StartRefused,
    StopFailed,
)
from gary.runtime.linux.early_oom_score import EarlyOomScores
from gary.runtime.redaction import Confidential
from gary.runtime.shared_lookups import SharedLookups
from gary.spec import Pin, PullPolicy, Service
from gary.transfer.images.engine import FoundImage

REMOVAL_POLL_S: Final = 0.25
"""Interval for polling a container that the engine is removing."""
START_ATTEMPTS: Final = 5
"""Maximum attempts to create a container. A retry follows an image pull or a resolved name conflict."""

logger = logging.getLogger(__name__)


class Lifecycle:
    """Implements the methods of ``ContainerRuntime`` that change a container."""

    def __init__(
        self,
        connection: Connection,
        *,
        inventory: Inventory,
        events: Events,
        creation: Creation,
        bridges: Bridges,
        images: DockerImages,
        pulls: Pulls,
        proc: Path,
    ) -> None:
        self.before_removal: Callable[[Container], Awaitable[None]] | None = None
        self._connection = connection
        self._inventory = inventory
        self._events = events
        self._creation = creation
        self._bridges = bridges
        self._images = images
        self._pulls = pulls
        self._oom_scores = EarlyOomScores(proc)
        self._pinned_images: SharedLookups[FoundImage | None] = SharedLookups()

    async def create(self, request: StartRequest) -> Container:
        return await self._ensure(request, runs=False)

    async def start(self, request: StartRequest) -> Container:
        if is_one_off(request.labels.slot):
            return await self._start_once(request)
        return await self._ensure(request, runs=True)

    async def _start_once(self, request: StartRequest) -> Container:
        """Start a created one-off container. It is never replaced, because its client is attached to it."""
        with suppress(ContainerMissing):
            container = await self._inventory.inspect(request.name)
            if container and request.labels.owns(container.labels) and container.state is ContainerState.CREATED:
                return await self._run(container.id, request)
        raise StartRefused("another program has started or removed the container")

    async def _ensure(self, request: StartRequest, *, runs: bool) -> Container:
        with self._bridges.keeping_for(request):
            return await self._create_with_retries(request, runs=runs)

    async def _create_with_retries(self, request: StartRequest, *, runs: bool) -> Container:
        service = request.service
        found = None if service.pin is None else await self._find_pinned_image(service, service.pin)
        if service.pin is not None and found is None:
            return await self._reuse_without_image(request, runs=runs)
        pulled = (
            not found and service.pull_policy is PullPolicy.ALWAYS and not await self._inventory.exists(request.name)
        )
        if pulled:
            await self._pulls.pull(service.image, service.platform)
        for attempt in range(START_ATTEMPTS):
            try:
                create = partial(self._creation.create_from, found) if found else self._creation.create
                container_id = await create(request, runs=runs)
            except Refused as error:
                if container_config.is_name_conflict_error(error.detail):
                    present = await self._reuse_existing(request, runs=runs)
                    if present is not None:
                        return present
                    # The engine reserves a name shortly before the container appears and after it disappears.
                    await asyncio.sleep(attempt * REMOVAL_POLL_S)
                elif not container_config.is_image_missing_error(error.detail):
                    raise StartRefused(shorten_error(error.detail, Confidential.of_service(service))) from error
                elif not found and service.pull_policy is PullPolicy.NEVER:
                    raise ImageMissing(service.image, "pull_policy is never; load the image on this node") from error
                elif found or pulled:
                    raise ImageMissing(request.service.image, shorten_error(error.detail)) from error
                else:
                    await self._pulls.pull(service.image, service.platform)
                    pulled = True
            else:
                return await (self._run(container_id, request) if runs else self._inventory.inspect_new(container_id))
        raise StartRefused(f"the engine is still creating or removing another container named {request.name!r}")

    async def _find_pinned_image(self, service: Service, pin: Pin) -> FoundImage | None:
        await self._connection.connect()
        find = partial(self._images.find_for, service, pin)
        return await self._pinned_images.get((service.image, service.platform, pin), find)

    async def _reuse_without_image(self, request: StartRequest, *, runs: bool) -> Container:
        """Reuse an up-to-date existing container when its image is missing, or else raise ``ImageMissing``.

        An outdated container is left untouched.
        """
        with suppress(ContainerMissing):
            container = await self._inventory.inspect(request.name)
            is_wanted = container is not None and request.labels.satisfied_by(container.labels)
            if is_wanted and (present := await self._reuse_existing(request, runs=runs)):
                return present
        raise ImageMissing(request.service.image, "the engine does not have the exact image version that was deployed")

    async def _reuse_existing(self, request: StartRequest, *, runs: bool) -> Container | None:
        """Resolve a name conflict: return the existing container if it is up to date, and start it if ``runs`` is set.

        Return None if the name is now free, because the container was outdated or unusable and has been removed.
        """
        try:
            container = await self._inventory.inspect(request.name)
        except ContainerMissing:
            return None
        if container is None or not request.labels.owns(container.labels):
            raise NameTaken(request.name)
        if not request.labels.satisfied_by(container.labels):
            await self.stop(container.id, request.service.stop_grace_period_s)
            return None
        if container.state is ContainerState.RUNNING or not runs:
            return container
        if self._inventory.has_wrong_volumes(container):
            await self.stop(container.id, 0)
            return None
        after_s = await self._inventory.engine_time_s() if container.started_at_s else 0.0
        try:
            return await self._run(container.id, request, after_s)
        except StartRefused:
            if await self._inventory.exists(container.id):
                raise
            return None  # The container was removed. The caller creates a new one and reports its error, if any.

    async def _run(self, container_id: str, request: StartRequest, after_s: float = 0.0) -> Container:
        """Start a created or exited container. If that fails, remove it, unless it has run and can run again.

        ``after_s`` is a time after the container's previous run, if it had one.
        """
        remember(self._inventory.runs, container_id, (after_s, math.inf))
        self._inventory.hook_failures.pop(container_id, None)
        self._events.expect(container_id, "start")
        try:
            container = await self._start_and_inspect(container_id, request, has_run=after_s > 0)
        except BaseException:
            self._events.cancel_expected(container_id)
            raise
        remember(self._inventory.runs, container_id, (after_s, container.started_at_s))
        return container

    async def _start_and_inspect(self, container_id: str, request: StartRequest, *, has_run: bool) -> Container:
        try:
            async with self._connection.engine(START_S_MAX) as docker:
                if has_run and request.attachments and not self._connection.is_podman:
                    await self._bridges.rejoin(container_id, request)
                elif not self._connection.is_podman:
                    await self._bridges.connect(container_id, request.attachments[1:])
                with self._oom_scores.starting(container_id) if request.is_oom_victim else nullcontext():
                    await docker.containers.container(container_id).start()
        except Refused as error:
            refusal = PortTaken if container_config.is_port_in_use_error(error.detail) else StartRefused
            reason = shorten_error(error.detail, Confidential.of_service(request.service))
            if not has_run:
                await self.stop(container_id, 0)
            elif container_config.is_broken_container_error(error.detail):
                logger.warning("replacing container %s, which the engine cannot start again: %s", request.name, reason)
                await self.stop(container_id, 0)
            else:
                await self._restore_default_network(container_id, request)
            raise refusal(reason) from error
        if request.service.post_start:
            await self._run_post_start(container_id, request.service, has_run=has_run)
        return await self._inventory.inspect_new(container_id)

    async def _restore_default_network(self, container_id: str, request: StartRequest) -> None:
        """A failed start can take a container off Docker's bridge. It would then start without a network."""
        if request.attachments or request.service.network_mode != "bridge" or self._connection.is_podman:
            return
        if not await self._connection.read_container(f"{container_id}/json", networks.joined):
            with suppress(Refused):  # The container is gone. The caller reports the failed start.
                await self._connection.send("POST", "networks/bridge/connect", data={"Container": container_id})

    async def _run_post_start(self, container_id: str, service: Service, *, has_run: bool) -> None:
        hooks = container_config.executions(service.post_start)
        if not (failure := await self._run_hooks(container_id, hooks, START_S_MAX)):
            return
        reason = f"post_start failed: {failure}"
        if has_run:  # A stop would look like ``docker stop``, after which the container stays stopped.
            remember(self._inventory.hook_failures, container_id, reason)
            await self._connection.attempt("POST", f"containers/{container_id}/kill", 404, 409, 500)
        else:
            await self.stop(container_id, 0)
        raise StartRefused(reason)

    async def _run_pre_stop(self, container: Container, grace: int) -> int:
        """Run the container's ``pre_stop`` hooks, and return the remaining grace period in seconds.

        After running hooks it returns at least 1, so that the stop signal is still sent.
        """
        hooks, loop = self._inventory.details[container.id].pre_stop, asyncio.get_running_loop()
        if not hooks or not grace or container.state is not ContainerState.RUNNING or container.is_paused:
            return grace
        until_s = loop.time() + grace
        if failure := await self._run_hooks(container.id, hooks, grace):
            logger.warning("the pre_stop hook of container %s failed: %s", container.name, failure)
        return max(1, math.ceil(until_s - loop.time()))

    async def _run_hooks(self, container_id: str, bodies: Sequence[Mapping[str, Any]], limit_s: float) -> str:
        from gary.runtime.docker import hooks as docker_hooks

        return await docker_hooks.run(self._connection, container_id, bodies, limit_s)

    async def set_frozen(self, container_id: str, *, is_frozen: bool) -> bool:
        action = "pause" if is_frozen else "unpause"
        try:
            await self._connection.send("POST", f"containers/{container_id}/{action}")
        except Refused as error:
            try:
                container = await self._inventory.inspect(container_id)
            except ContainerMissing:
                return False
            if container is None or container.state is not ContainerState.RUNNING:
                return False
            if container.is_paused != is_frozen:
                logger.warning("cannot %s container %s: %s", action, container.name, shorten_error(error.detail))
                return False
        return True

    async def halt(self, container_id: str, grace_s: float) -> Container | None:
        try:
            if (container := await self._inventory.inspect(container_id)) is None:
                return None
            grace = await self._run_pre_stop(container, math.ceil(grace_s))
            async with self._connection.engine(grace + START_S_MAX) as docker:
                await docker.containers.container(container_id).stop(t=grace)
            return await self._inventory.inspect(container_id)
        except ContainerMissing:
            return None
        except Refused as error:
            if error.status == 404:
                return None
            raise StopFailed(shorten_error(error.detail)) from error

    async def stop(self, container_id: str, grace_s: float) -> None:
        grace = math.ceil(grace_s)
        try:
            container = await self._inventory.inspect(container_id)
        except ContainerMissing:
            return
        if container is None:
            return  # The user has renamed the container since it was listed, so Gary no longer manages it.
        self._inventory.remember_volumes(container)
        grace = await self._run_pre_stop(container, grace)
        try:
            async with self._connection.engine(grace + START_S_MAX) as docker:
                handle = docker.containers.container(container_id)
                if grace:
                    await handle.stop(t=grace)
                if self.before_removal is not None and container.state is not ContainerState.CREATED:
                    if not grace and container.state is ContainerState.RUNNING:
                        # Like the forced removal, and unlike a stop, this does not let a frozen container run again.
                        await self._connection.attempt(
                            "POST", f"containers/{container_id}/kill", 404, 409, 500, limit_s=START_S_MAX
                        )
                    await self.before_removal(container)
                await handle.delete(force=True)
        except Refused as error:
            if container_config.is_removal_in_progress_error(error.detail):
                await self._wait_until_removed(container_id)
            elif error.status != 404:
                raise StopFailed(shorten_error(error.detail)) from error
        self._inventory.forget(container_id)

    async def _wait_until_removed(self, container_id: str) -> None:
        """Wait until another client's removal of the container finishes. Its name stays in use until then."""
        loop = asyncio.get_running_loop()
        until_s = loop.time() + START_S_MAX
        while loop.time() < until_s:
            if not await self._inventory.exists(container_id):
                return
            await asyncio.sleep(REMOVAL_POLL_S)
        raise StopFailed(
            f"the engine has not finished removing the container after {START_S_MAX:g} s; check for a slow disk"
        )
