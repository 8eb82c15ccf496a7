"""Containers on a Docker engine, or on anything that speaks its API (Podman does).

A fresh start costs four requests (look at the image, create, start, inspect), and a few more if the container has
volumes. A name is looked at only when the engine has said that it is in use. A list costs one request, and one
inspection for each container that has changed since the last list.

No volume is ever removed but by ``remove_volume``, not even one that was made for a container which was then refused:
the next container of the slot gets it.

Every request has a time limit, and whatever goes wrong leaves here as one of ``gary.runtime.errors``. Logs and events
are read from the engine's raw streams: aiodocker's own readers drop which stream a line was written to, and how the
stream ended.
"""

from __future__ import annotations

import asyncio
import json
import logging
import math
import secrets
from collections.abc import AsyncGenerator, Collection, Mapping, Sequence
from contextlib import aclosing, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any, Final, TypeVar
from urllib.parse import parse_qsl, quote, urlsplit

import aiodocker
from aiodocker.exceptions import DockerError

from gary.network.base import bridge
from gary.runtime import docker_api as api
from gary.runtime import docker_hooks, docker_mounts, docker_networks, docker_volumes
from gary.runtime.base import (
    Attachment,
    Capacity,
    Container,
    ContainerState,
    LogChunk,
    StartRequest,
    Volume,
    VolumeLabels,
)
from gary.runtime.docker_connection import NAME, REQUEST_S_MAX, Connection
from gary.runtime.docker_errors import in_short
from gary.runtime.docker_images import REGISTRY_S_MAX, DockerImages
from gary.runtime.docker_pulls import Pulls
from gary.runtime.errors import (
    ContainerMissing,
    EngineUnavailable,
    ImageMissing,
    LogUnreadable,
    NameTaken,
    PortTaken,
    StartRefused,
    StopFailed,
    VolumeKept,
)
from gary.runtime.host import is_in_container, listening_ports, search_domains
from gary.spec import Mount, MountType, Pin, PullPolicy, Service
from gary.transfer.base import Image, Login
from gary.transfer.engine import EngineError, Found

START_S_MAX: Final = 120.0
"""Creating and starting copies no image, but a busy disk or a slow name server has been seen to take a minute."""
PULL_SILENCE_S_MAX: Final = 300.0
"""A pull that reports no progress for this long is given up: an unreachable registry must not hold a slot for ever.

One that goes on may take as long as it needs, and one that unpacks may be silent for longer; see ``docker_pulls``.
"""
SIZES_S_MAX: Final = 600.0
"""The engine goes through all files of all volumes."""
REMEMBERED_MAX: Final = 1000
"""Of so many slots or containers is remembered what the engine forgets."""
REMOVAL_PAUSE_S: Final = 0.25
"""Between two looks at a container that is being removed."""
HEALTH_POLL_S: Final = 1.0
"""Between two looks at an unpaused container, until the engine's status of its health is right again."""
LOGS_MAX: Final = 256
"""So many are read at one time, and others wait. Each takes a connection for as long as it is followed."""
START_ATTEMPTS: Final = 5
"""Creating, and once more after a pull, after a container of the same name has gone or has been replaced."""

_LOOPBACK: Final = ("localhost", "127.0.0.1", "::1")

logger = logging.getLogger(__name__)

K = TypeVar("K")
V = TypeVar("V")


class DockerRuntime:
    """The engine at ``url``: ``unix:///run/docker.sock``, ``tcp://HOST:PORT`` or ``ssh://USER@HOST``.

    Nothing is connected before the first call; all calls come from one event loop. ``proc``: where the kernel shows the
    processes of the engine's host, if that is this one.
    """

    def __init__(
        self,
        url: str,
        *,
        pull_silence_s_max: float = PULL_SILENCE_S_MAX,
        registry_s_max: float = REGISTRY_S_MAX,
        proc: Path = Path("/proc"),
    ) -> None:
        self._url = url
        self._proc = proc
        self._connection = Connection(url, self._learn)
        self._details: dict[str, api.Detail] = {}
        self._pulls = Pulls(self._connection, pull_silence_s_max)
        self._reading = asyncio.Semaphore(LOGS_MAX)
        self._is_podman = False
        self._images = DockerImages(url, self._ask_of_images, self._pulls.pull_now, registry_s_max)
        # Where a slot's last container had which anonymous volumes. Those that Gary 0.1 made have no labels to tell it.
        self._left: dict[VolumeLabels, dict[str, str]] = {}
        self._removing = asyncio.Lock()
        self._networking = asyncio.Lock()
        self._making: list[StartRequest] = []
        self._warnings: dict[str, str] = {}
        self._poll_is_due = asyncio.Event()
        self._poll: asyncio.TimerHandle | None = None
        # By the engine's clock: a time between a container's last run and the one before, and the start of the last.
        self._runs: dict[str, tuple[float, float]] = {}

    @property
    def name(self) -> str:
        return NAME

    def _learn(self, version: Mapping[str, Any]) -> None:
        self._is_podman = api.is_podman(version)
        self._images.learn(version)

    async def capacity(self) -> Capacity:
        try:
            async with self._connection.engine(REQUEST_S_MAX) as docker:
                info = await docker.system.info()
                running = await docker.containers.list(filters={"status": ["running", "paused"]})
                published = [port.get("PublicPort", 0) for entry in running for port in entry["Ports"] or ()]
                # An engine behind a unix socket is on this host, whose other programs hold ports too.
                local = listening_ports() if self._url.startswith("unix:") else frozenset()
                return Capacity(
                    cpus=float(info["NCPU"]),
                    memory_bytes=int(info["MemTotal"]),
                    architecture=str(info["Architecture"]),
                    ports_in_use=local.union(port for port in published if port),
                    os=str(info.get("OSType") or ""),
                    labels=tuple(sorted(str(label).partition("=")[::2] for label in info.get("Labels") or ())),
                    runtimes=tuple(sorted(info.get("Runtimes") or ())),
                    is_remote=self._is_remote,
                )
        except DockerError as error:
            raise EngineUnavailable(self.name, error.message) from error

    @property
    def _is_remote(self) -> bool:
        return not self._url.startswith("unix:") and urlsplit(self._url).hostname not in _LOOPBACK

    async def sees(self, path: str) -> bool:
        if self._is_remote:
            return False
        try:
            async with self._connection.engine(REQUEST_S_MAX) as docker:
                if self._is_podman:
                    return await self._podman_has(docker, path)
                await docker._query_json("containers/create", "POST", data=docker_mounts.probe("scratch", path))
        except DockerError as error:
            if error.status >= 500:
                raise EngineUnavailable(self.name, error.message) from error
            return path not in error.message
        return True

    async def containers(self, node: str | None) -> Sequence[Container]:
        label = api.LABEL_DEPLOYMENT if node is None else f"{api.LABEL_NODE}={node}"
        try:
            async with self._connection.engine(REQUEST_S_MAX) as docker:
                entries = await docker.containers.list(all=True, filters={"label": [label]})
                read = [api.summary_of(entry._container) for entry in entries]
        except DockerError as error:
            raise EngineUnavailable(self.name, error.message) from error
        listed = [summary for summary in read if summary is not None]
        present = {summary.id for summary in listed}
        self._details = {key: detail for key, detail in self._details.items() if key in present}
        seen = [await self._container(summary) for summary in listed]
        found = [container for container in seen if container is not None]
        if any(self._details[c.id].inferred_health and not c.is_paused for c in found if c.id in self._details):
            self._poll_soon()
        return sorted(found, key=lambda c: (c.name, c.id))

    def _poll_soon(self) -> None:
        if self._poll is not None:
            self._poll.cancel()
        self._poll = asyncio.get_running_loop().call_later(HEALTH_POLL_S, self._poll_is_due.set)

    async def _container(self, summary: api.Summary) -> Container | None:
        """The listed container with what only an inspection tells; None when it has gone meanwhile."""
        detail = self._details.get(summary.id)
        if detail is not None and detail.sign == summary.sign and detail.inferred_health is None:
            return summary.container(detail)
        try:
            return await self._inspect(summary.id)
        except ContainerMissing:
            return None

    async def _inspect(self, id_or_name: str) -> Container | None:
        """None: it is not Gary's. Raises ``ContainerMissing``."""
        try:
            async with self._connection.engine(REQUEST_S_MAX) as docker:
                read = api.inspected(await docker.containers.container(id_or_name).show(), self._details)
        except DockerError as error:
            if error.status == 404:
                raise ContainerMissing(id_or_name) from error
            raise EngineUnavailable(self.name, error.message) from error
        if read is None:
            return None
        summary, detail = read
        detail = replace(detail, warning=self._warnings.get(summary.id, detail.warning))
        self._details[summary.id] = detail.following(self._details.get(summary.id))
        return summary.container(detail)

    async def create(self, request: StartRequest) -> Container:
        return await self._make(request, runs=False)

    async def start(self, request: StartRequest) -> Container:
        return await self._make(request, runs=True)

    async def _make(self, request: StartRequest, *, runs: bool) -> Container:
        self._making.append(request)
        try:
            return await self._attempt(request, runs=runs)
        finally:
            self._making.remove(request)

    async def _attempt(self, request: StartRequest, *, runs: bool) -> Container:
        service = request.service
        found = None if service.pin is None else await self._pinned(service, service.pin)
        if service.pin is not None and found is None:
            return await self._without_image(request, runs=runs)
        pulled = not found and service.pull_policy is PullPolicy.ALWAYS and not await self._has(request.name)
        if pulled:
            await self._pulls.pull(service.image, service.platform)
        for attempt in range(START_ATTEMPTS):
            try:
                container_id = await (self._create_from(found, request) if found else self._create(request))
            except DockerError as error:
                if api.says_name_taken(error.message):
                    present = await self._present(request, runs=runs)
                    if present is not None:
                        return present
                    # The engine holds a name for a while before it shows the container, and after.
                    await asyncio.sleep(attempt * REMOVAL_PAUSE_S)
                elif not api.says_image_missing(error.message):
                    raise StartRefused(in_short(error.message)) from error
                elif not found and service.pull_policy is PullPolicy.NEVER:
                    raise ImageMissing(service.image, "pull_policy is never; load it on this node") from error
                elif found or pulled:
                    raise ImageMissing(request.service.image, in_short(error.message)) from error
                else:
                    await self._pulls.pull(service.image, service.platform)
                    pulled = True
            else:
                return await (self._run(container_id, request) if runs else self._look_at(container_id))
        raise StartRefused(f"the engine is still making or removing another container called {request.name!r}")

    async def _pinned(self, service: Service, pin: Pin) -> Found | None:
        await self._connection.greet()
        with self._connection.translated():
            return await self._images.find_for(service, pin)

    async def _without_image(self, request: StartRequest, *, runs: bool) -> Container:
        """A container that is there needs none. One of another generation is left alone."""
        with suppress(ContainerMissing):
            container = await self._inspect(request.name)
            is_wanted = container is not None and request.labels.satisfied_by(container.labels)
            if is_wanted and (present := await self._present(request, runs=runs)):
                return present
        raise ImageMissing(request.service.image, "the engine has not got the one that was deployed")

    async def _create_from(self, image: Found, request: StartRequest) -> str:
        """Under a name that people know; by the image's id if somebody moves that name at this very moment."""
        container_id = await self._create(replace(request, service=replace(request.service, image=image.name)))
        async with self._connection.engine(START_S_MAX) as docker:
            container, id = docker.containers.container(container_id), image.inspected["Id"]
            if (await container.show())["Image"].removeprefix("sha256:") == id.removeprefix("sha256:"):
                return container_id
            await container.delete()
        return await self._create(replace(request, service=replace(request.service, image=id)))

    async def _has(self, name: str) -> bool:
        try:
            await self._inspect(name)
        except ContainerMissing:
            return False
        return True

    async def _create(self, request: StartRequest) -> str:
        async with self._connection.engine(START_S_MAX) as docker:
            service, version = request.service, api.version_of(docker.api_version)
            body = api.configuration(request, version)  # refuses before volumes are made
            if self._is_podman:
                await self._check_paths(docker, service)
            mounts = await self._provide(docker, request)
            if not self._is_podman:
                await self._check_binds(docker, service)
            body["HostConfig"] |= docker_mounts.configuration(mounts, request.application)
            # Podman makes the bridge only with the first container, and gives away the router's address.
            for attachment in () if self._is_podman else request.attachments[:1]:
                await self._provide_network(docker, attachment)
                docker_networks.attach(body, attachment, search_domains())
                docker_networks.give_host_name(body, request.name)
            if service.mac_address:
                docker_networks.give_mac_address(body, service.mac_address, version)
            if service.pre_stop:
                body["Labels"][api.pre_stop_label(request.name)] = json.dumps(docker_hooks.executions(service.pre_stop))
            parameters = {"name": request.name} | ({"platform": service.platform} if service.platform else {})
            created = await docker._query_json("containers/create", "POST", params=parameters, data=body)
            container_id = str(created["Id"])
            if warning := api.warning_in(created):
                _remember(self._warnings, container_id, warning)
            return container_id

    async def _join(self, docker: aiodocker.Docker, container_id: str, further: Sequence[Attachment]) -> None:
        """Put a container on more networks than the one it was created on: engines before API 1.44 take only that one.

        It is done before each start, because this agent may have ended since the container was created.
        """
        if not further:
            return
        present = docker_networks.joined(await docker.containers.container(container_id).show())
        for attachment in further:
            await self._provide_network(docker, attachment)
            if bridge(attachment.network) not in present:
                endpoint = {"Container": container_id, "EndpointConfig": docker_networks.endpoint(attachment)}
                await docker._query_json(f"networks/{bridge(attachment.network)}/connect", "POST", data=endpoint)

    async def _provide_network(self, docker: aiodocker.Docker, attachment: Attachment) -> None:
        async with self._networking:
            name = bridge(attachment.network)
            present = await docker._query_json("networks", params={"filters": json.dumps({"name": [f"^{name}$"]})})
            if any(docker_networks.is_as_wanted(network, attachment) for network in present):
                return
            for network in present:  # It has moved to other addresses. What is still there keeps it.
                await self._delete_network(docker, network["Id"])
            await docker._query_json("networks/create", "POST", data=docker_networks.creation(attachment))

    async def keep_networks(self, wanted: Collection[str]) -> None:
        try:
            async with self._networking, self._connection.engine(REQUEST_S_MAX) as docker:
                filters = json.dumps({"label": [docker_networks.LABEL_NETWORK]})
                listed = await docker._query_json("networks", params={"filters": filters})
                # What is wanted was asked for a while ago. A network may wait for its first container by now.
                kept = {*wanted, *(place.network for request in self._making for place in request.attachments)}
                if unwanted := docker_networks.unwanted(listed, kept):
                    # Even one that has not started yet needs its network: it may be another agent's.
                    containers = [entry._container for entry in await docker.containers.list(all=True)]
                    used = {name for container in containers for name in docker_networks.joined(container)}
                    for name in sorted(unwanted - used):
                        await self._delete_network(docker, name)
        except DockerError as error:
            raise EngineUnavailable(self.name, error.message) from error

    async def _delete_network(self, docker: aiodocker.Docker, id: str) -> None:
        async with docker._query(f"networks/{id}", "DELETE"):
            pass

    async def _provide(self, docker: aiodocker.Docker, request: StartRequest) -> Sequence[Mount]:
        """The container's mounts, once all of its volumes are there."""
        image = await docker.images.inspect(quote(request.service.image, safe="/:@"))
        mounts = docker_volumes.mounts_with(request.service.mounts, image)
        if all(mount.type is not MountType.VOLUME for mount in mounts):
            return mounts
        filters = docker_volumes.slot_filters(request.labels)
        provision = docker_volumes.provide(
            request,
            mounts,
            await self._listed_volumes(docker),
            [entry._container for entry in await docker.containers.list(all=True, filters=filters)],
            self._left.get(request.labels.of_volumes, {}),
            lambda: secrets.token_hex(32),
        )
        for missing in provision.missing:
            await docker._query_json("volumes/create", "POST", data=missing)
        return provision.mounts

    async def _listed_volumes(self, docker: aiodocker.Docker) -> Sequence[Mapping[str, Any]]:
        return (await docker._query_json("volumes"))["Volumes"] or ()

    async def _check_paths(self, docker: aiodocker.Docker, service: Service) -> None:
        """Refuse a path that is missing, as Docker does. Podman would make it, and hide that the data are missing.

        The engine itself is asked, because the agent may not see its host's files. It has no question for that, but it
        makes a volume of a path only if that is there. Nobody mounts this volume, and it goes at once.
        """
        for path in sorted({mount.source for mount in service.mounts if docker_mounts.needs_path(mount)}):
            if not await self._podman_has(docker, path):
                raise StartRefused(in_short(f"bind source path does not exist: {path}"))

    async def _podman_has(self, docker: aiodocker.Docker, path: str) -> bool:
        probe = {"Driver": "local", "DriverOpts": {"type": "bind", "device": path}}
        try:
            made = await docker._query_json("volumes/create", "POST", data=probe)
        except DockerError as error:
            return not api.says_path_missing(error.message)
        await self._delete_volume(docker, made["Name"])
        return True

    async def _check_binds(self, docker: aiodocker.Docker, service: Service) -> None:
        """Refuse a path that is missing where Docker, too, would make it."""
        for mount in service.mounts:
            if docker_mounts.is_in_binds(mount) and docker_mounts.needs_path(mount):
                probe = docker_mounts.probe(service.image, mount.source)
                try:
                    await docker._query_json("containers/create", "POST", data=probe)
                except DockerError as error:
                    if error.status != 400 or "does not exist" in error.message:
                        raise

    async def _delete_volume(self, docker: aiodocker.Docker, name: str) -> None:
        async with docker._query(f"volumes/{name}", "DELETE"):
            pass

    async def _present(self, request: StartRequest, *, runs: bool) -> Container | None:
        """The container that has the name, as requested and running if it has to; None when the name is free now."""
        try:
            container = await self._inspect(request.name)
        except ContainerMissing:
            return None
        if container is None or not request.labels.owns(container.labels):
            raise NameTaken(request.name)
        if not request.labels.satisfied_by(container.labels):
            await self.stop(container.id, request.service.stop_grace_period_s)
            return None
        if container.state is ContainerState.RUNNING or not runs:
            return container
        if self._lacks_left(container):
            await self.stop(container.id, 0)
            return None
        after_s = await self._time_s() if container.started_at_s else 0.0
        try:
            return await self._run(container.id, request, after_s)
        except StartRefused:
            return None  # it is gone now; a new one gets its chance, and has its say if it is refused too

    async def _time_s(self) -> float:
        """What the engine's clock says.

        Nothing else parts two runs in a log. On a busy host the last lines of one are dated after its end, and the
        first lines of the next before its start.
        """
        try:
            async with self._connection.engine(REQUEST_S_MAX) as docker:
                return api.seconds_of((await docker.system.info()).get("SystemTime"))
        except DockerError as error:
            raise EngineUnavailable(self.name, error.message) from error

    async def _run(self, container_id: str, request: StartRequest, after_s: float = 0.0) -> Container:
        """Start a container that stands still. When the engine refuses, nothing of it is left.

        ``after_s``: a time after its last run, if it had one.
        """
        _remember(self._runs, container_id, (after_s, math.inf))
        try:
            async with self._connection.engine(START_S_MAX) as docker:
                if not self._is_podman:
                    await self._join(docker, container_id, request.attachments[1:])
                await docker.containers.container(container_id).start()
        except DockerError as error:
            await self.stop(container_id, 0)
            refusal = PortTaken if api.says_port_taken(error.message) else StartRefused
            raise refusal(in_short(error.message)) from error
        if request.service.post_start:
            await self._after_start(container_id, request.service)
        container = await self._look_at(container_id)
        _remember(self._runs, container_id, (after_s, container.started_at_s))
        return container

    async def _after_start(self, container_id: str, service: Service) -> None:
        hooks = docker_hooks.executions(service.post_start)
        if failure := await self._run_hooks(container_id, hooks, START_S_MAX):
            await self.stop(container_id, 0)
            raise StartRefused(f"post_start failed: {failure}")

    async def _before_stop(self, container: Container, grace: int) -> int:
        """Run its ``pre_stop``, and give the seconds that are left of ``grace``: at least one, for the signal."""
        hooks, loop = self._details[container.id].pre_stop, asyncio.get_running_loop()
        if not hooks or not grace or container.state is not ContainerState.RUNNING or container.is_paused:
            return grace
        until_s = loop.time() + grace
        if failure := await self._run_hooks(container.id, hooks, grace):
            logger.warning("pre_stop of %s failed: %s", container.name, failure)
        return max(1, math.ceil(until_s - loop.time()))

    async def _run_hooks(self, container_id: str, bodies: Sequence[Mapping[str, Any]], limit_s: float) -> str:
        """Why one failed; empty: none did."""
        try:
            with self._connection.translated():
                return await docker_hooks.run(self._ask, container_id, bodies, limit_s)
        except DockerError as error:
            return in_short(error.message)

    async def _ask(self, method: str, path: str, body: object) -> Mapping[str, Any]:
        data, headers = None if body is None else json.dumps(body), {"Content-Type": "application/json"}
        async with (
            self._connection.engine(START_S_MAX) as docker,
            docker._query(path, method, data=data, headers=headers) as answer,
        ):
            return api.object_in(await answer.read())

    async def _look_at(self, container_id: str) -> Container:
        """The container that was just created or started."""
        try:
            container = await self._inspect(container_id)
        except ContainerMissing as error:
            raise StartRefused("somebody else removed the container while it was being started") from error
        if container is None:
            raise EngineUnavailable(self.name, "what it started has not the labels that it was created with")
        return container

    @property
    def engine_url(self) -> str:
        return self._url

    async def look_at_image(self, name: str) -> Pin | None:
        with self._connection.translated():
            return await self._images.look_at(name)

    async def ask_registry(self, name: str, login: Login | None) -> Pin:
        await self._connection.greet()
        with self._connection.translated():
            return await self._images.ask_registry(name, login)

    async def pull(self, image: Image, login: Login | None) -> Pin:
        await self._connection.greet()
        with self._connection.translated():
            return await self._images.pull(image, login)

    async def has_image(self, image: Image) -> bool:
        with self._connection.translated():
            return await self._images.find(image) is not None

    async def keep_images(self, needed: Collection[Image]) -> None:
        with self._connection.translated():
            await self._images.keep(needed)

    async def hold_image(self, image: Image, holder: str) -> str:
        with self._connection.translated():
            return await self._images.hold(image, holder)

    async def release_images(self, needed: Collection[Image], holder: str) -> None:
        with self._connection.translated():
            await self._images.release(needed, holder)

    async def _ask_of_images(self, method: str, target: str, headers: Mapping[str, str]) -> Any:
        """A target that begins with a slash names its own version of the API."""
        path, _, query = target.removeprefix("/").partition("?")
        try:
            async with (
                self._connection.engine(START_S_MAX) as docker,
                docker._query(
                    path, method, params=dict(parse_qsl(query)), headers=headers, versioned_api=target[0] != "/"
                ) as answer,
            ):
                return json.loads((await answer.read()).strip() or "null")
        except DockerError as error:
            raise EngineError(error.message, error.status) from None

    async def stop(self, container_id: str, grace_s: float) -> None:
        grace = math.ceil(grace_s)
        try:
            container = await self._inspect(container_id)
        except ContainerMissing:
            return
        if container is None:
            return  # somebody has renamed it since it was listed, to keep it
        self._note_left(container)
        grace = await self._before_stop(container, grace)
        try:
            async with self._connection.engine(grace + START_S_MAX) as docker:
                handle = docker.containers.container(container_id)
                if grace:
                    await handle.stop(t=grace)
                await handle.delete(force=True)
        except DockerError as error:
            if api.says_being_removed(error.message):
                await self._wait_until_removed(container_id)
            elif error.status != 404:
                raise StopFailed(in_short(error.message)) from error
        for known in (self._details, self._warnings, self._runs):
            known.pop(container_id, None)

    async def _wait_until_removed(self, container_id: str) -> None:
        """Somebody else has asked for that. Until it is done, the container has its name."""
        loop = asyncio.get_running_loop()
        until_s = loop.time() + START_S_MAX
        while loop.time() < until_s:
            try:
                await self._inspect(container_id)
            except ContainerMissing:
                return
            await asyncio.sleep(REMOVAL_PAUSE_S)
        raise StopFailed(f"the engine has been removing it for {START_S_MAX:g} s; see if its disk is slow")

    def _note_left(self, container: Container) -> None:
        """Remember the anonymous volumes of a container that is about to go."""
        mounted = self._details[container.id].anonymous_volumes
        if not mounted or container.state is ContainerState.CREATED:
            return  # One that never ran has its volumes from another, which may still run.
        slot = container.labels.of_volumes
        _remember(self._left, slot, self._left.get(slot, {}) | dict(mounted))

    def _lacks_left(self, container: Container) -> bool:
        """Whether it was created with other anonymous volumes than those of the slot's last container.

        Gary 0.1 gives new ones to a container that it creates to replace another.
        """
        mounted = dict(self._details[container.id].anonymous_volumes)
        left = self._left.get(container.labels.of_volumes, {})
        is_new = container.state is ContainerState.CREATED
        return is_new and any(mounted.get(target, name) != name for target, name in left.items())

    async def living(self) -> Collection[str]:
        return [id for id, detail in self._details.items() if is_in_container(detail.pid, id, self._proc)]

    async def volumes(self, *, with_sizes: bool = False) -> Sequence[Volume]:
        try:
            async with self._connection.engine(SIZES_S_MAX if with_sizes else REQUEST_S_MAX) as docker:
                listed = await self._listed_volumes(docker)
                containers = [entry._container for entry in await docker.containers.list(all=True)]
                usage = await docker._query_json("system/df", params={"type": "volume"}) if with_sizes else {}
                return docker_volumes.seen(listed, containers, docker_volumes.sizes_of(usage))
        except DockerError as error:
            raise EngineUnavailable(self.name, error.message) from error

    async def remove_volume(self, name: str) -> None:
        # One at a time, and only what is there: Podman takes a name that it does not know for the beginning of another.
        async with self._removing:
            found = next((volume for volume in await self.volumes() if volume.name == name), None)
            if found is None:
                return
            if not found.is_garys:
                raise VolumeKept(name, "it is not Gary's")
            try:
                async with self._connection.engine(REQUEST_S_MAX) as docker:
                    await self._delete_volume(docker, name)
            except DockerError as error:
                if error.status != 404:
                    raise VolumeKept(name, error.message) from error

    async def logs(
        self, container_id: str, *, follow: bool, tail: int | None, since_s: float = 0.0
    ) -> AsyncGenerator[LogChunk, None]:
        parameters = {"stdout": 1, "stderr": 1, "follow": int(follow), "tail": "all" if tail is None else tail}
        if since_s:
            parameters["since"] = f"{self._first_line_s(container_id, since_s):.6f}"
        frames = api.LogFrames()
        try:
            async with self._reading, self._connection.stream(f"containers/{container_id}/logs", parameters) as content:
                while data := await self._connection.read(content):
                    for chunk in frames.feed(data):
                        yield chunk
        except DockerError as error:
            if error.status == 404:
                raise ContainerMissing(container_id) from error
            raise LogUnreadable(api.unreadable_log(error.message)) from error

    def _first_line_s(self, container_id: str, started_at_s: float) -> float:
        after_s, until_s = self._runs.get(container_id, (0.0, 0.0))
        if after_s <= started_at_s <= until_s:
            return after_s
        return api.first_line_s(started_at_s, self._details.get(container_id))

    async def changes(self) -> AsyncGenerator[None, None]:
        """An unpaused container is reported as unhealthy already: no event tells when it really becomes so."""
        async with aclosing(self._events()) as events:
            await anext(events)
            yield None
            event = asyncio.ensure_future(anext(events))
            poll = asyncio.create_task(self._poll_is_due.wait())
            try:
                while True:
                    await asyncio.wait({event, poll}, return_when=asyncio.FIRST_COMPLETED)
                    if event.done():
                        event.result()
                        event = asyncio.ensure_future(anext(events))
                    if poll.done():
                        self._poll_is_due.clear()
                        poll = asyncio.create_task(self._poll_is_due.wait())
                    yield None
            finally:
                event.cancel()
                poll.cancel()
                await asyncio.gather(event, poll, return_exceptions=True)

    async def _events(self) -> AsyncGenerator[None, None]:
        try:
            async with self._connection.stream("events", {"filters": json.dumps(api.EVENTS)}) as content:
                yield None
                async for line in self._connection.lines(content):
                    event = api.event_of(line)
                    if not event.has_our_label and event.container_id not in self._details:
                        continue
                    if event.ended:
                        # It may run again before the next list, which would then look as if nothing had happened.
                        self._details.pop(event.container_id, None)
                    yield None
                raise EngineUnavailable(self.name, "it closed the stream of events")
        except DockerError as error:
            raise EngineUnavailable(self.name, error.message) from error
        except EngineUnavailable:
            self._connection.forget_version()
            raise

    async def close(self) -> None:
        self._images.close()
        await self._pulls.close()
        await self._connection.close()


def _remember(known: dict[K, V], key: K, value: V) -> None:
    """The oldest entry goes if there are too many."""
    known.pop(key, None)
    known[key] = value
    if len(known) > REMEMBERED_MAX:
        del known[next(iter(known))]
