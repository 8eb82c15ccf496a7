"""The Docker runtime: manages containers, volumes and networks through the API of Docker or Podman.

Starting a new container takes four requests (inspect the image, create, start, inspect), and a few more if it has
data. An existing container is inspected only after the engine reports a name conflict. Listing takes one request,
plus one inspection for each container that changed since the previous listing, and two more for each new exit.

Only ``remove_volume`` removes a volume. A volume that was created for a container which then failed to start is kept
for the replica's next container.

Every request has a timeout, and every failure is raised as one of ``gary.runtime.errors``. Logs and events are read
from the engine's raw streams, because aiodocker's readers do not report which stream a line belongs to or how the
stream ended.
"""

from __future__ import annotations

import asyncio
import json
import logging
import math
import secrets
import time
from collections.abc import AsyncGenerator, Callable, Collection, Mapping, Sequence
from contextlib import aclosing, nullcontext, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, TypeVar
from urllib.parse import quote, urlsplit

from gary.engine import api_versions
from gary.engine.client import REQUEST_S_MAX
from gary.identity import is_one_off
from gary.network.base import bridge
from gary.runtime import docker_api as api
from gary.runtime import docker_logs, docker_mounts, docker_networks, docker_stats, docker_volumes
from gary.runtime.base import (
    Attachment,
    Capacity,
    Container,
    ContainerState,
    LogChunk,
    LogWindow,
    StartRequest,
    Usage,
    Volume,
    VolumeLabels,
)
from gary.runtime.docker_connection import NAME, Connection, Refused
from gary.runtime.docker_errors import shorten_error
from gary.runtime.docker_images import REGISTRY_S_MAX, DockerImages
from gary.runtime.docker_log_rotation import LogRotation
from gary.runtime.docker_network_checks import DockerNetworkChecks
from gary.runtime.docker_other_writers import OtherWriters
from gary.runtime.docker_pull_stream import Pulls
from gary.runtime.docker_stops import was_stopped
from gary.runtime.docker_volume_links import create_volume
from gary.runtime.early_oom_score import starting_as_victim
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
from gary.runtime.shared_lookups import SharedLookups
from gary.spec import Mount, MountType, Pin, PullPolicy, Service
from gary.transfer.base import Image, RegistryCredentials
from gary.transfer.engine import FoundImage

if TYPE_CHECKING:
    from aiohttp import StreamReader

    from gary.runtime.docker_projects import DockerProjects
    from gary.runtime.other_containers import OtherWriter
    from gary.runtime.volume_store import VolumeStore

START_S_MAX: Final = 120.0
"""Timeout for creating or starting a container. With a busy disk or slow DNS, either can take a minute."""
PULL_SILENCE_S_MAX: Final = 300.0
"""A pull is aborted after this long without progress, so that an unreachable registry cannot block a replica.

A pull that makes progress has no time limit. Extracting layers has a longer timeout; see ``docker_pull_stream``.
"""
SIZES_S_MAX: Final = 600.0
"""Timeout for listing volumes with their sizes, for which the engine scans every file of every volume."""
REMEMBERED_MAX: Final = 1000
"""Size limit of each cache for data that the engine does not keep, such as a container's creation warnings."""
REMOVAL_POLL_S: Final = 0.25
"""Interval for polling a container that the engine is removing."""
HEALTH_POLL_S: Final = 1.0
"""Interval for polling an unpaused container until the engine reports its health correctly again."""
LOGS_MAX: Final = 256
"""Maximum number of logs that are read concurrently; further readers wait. Each open log uses one connection."""
LOG_SILENCE_S: Final = 1.0
"""A followed log ends after this long without data once its window is over. The engine would wait for another line."""
INSPECTIONS_MAX: Final = 128
"""Maximum number of concurrent requests for the usage or the log settings of containers."""
START_ATTEMPTS: Final = 5
"""Maximum attempts to create a container. A retry follows an image pull or a resolved name conflict."""

_LOOPBACK: Final = ("localhost", "127.0.0.1", "::1")

logger = logging.getLogger(__name__)

K = TypeVar("K")
V = TypeVar("V")


class DockerRuntime:
    """A ``ContainerRuntime`` for the Docker or Podman engine at ``url``.

    ``url`` is ``unix:///run/docker.sock``, ``tcp://HOST:PORT`` or ``ssh://USER@HOST``. The connection opens on first
    use, and all calls must come from one event loop. ``proc`` is the procfs in which to look for container processes if
    the engine runs on this host.
    """

    def __init__(
        self,
        url: str,
        *,
        pull_silence_s_max: float = PULL_SILENCE_S_MAX,
        registry_s_max: float = REGISTRY_S_MAX,
        proc: Path = Path("/proc"),
    ) -> None:
        self.data_root = ""
        self._url = url
        self._proc = proc
        self._connection = Connection(url, self._set_version)
        self._request = partial(self._connection.query, limit_s=START_S_MAX)
        self._details: dict[str, api.Detail] = {}
        self._pulls = Pulls(self._connection, pull_silence_s_max, lambda: self.data_root)
        self._log_rotation = LogRotation(self._connection, lambda id: _remember(self._own_events, id, "destroy"))
        self._other_writers = OtherWriters(self._connection, is_remote=self._is_remote)
        self._has_data = False
        """Whether a container of Gary has had a writable mount. Until then, other containers do not matter."""
        self._log_readers = asyncio.Semaphore(LOGS_MAX)
        self._inspections = asyncio.Semaphore(INSPECTIONS_MAX)
        self._images = DockerImages(self._connection, self._pulls.pull_now, registry_s_max)
        self._pinned_images: SharedLookups[FoundImage | None] = SharedLookups()
        self._named_images: SharedLookups[Mapping[str, Any]] = SharedLookups()
        # The anonymous volumes of each slot's previous container, by mount path. Gary 0.1 did not label its volumes.
        self._previous_volumes: dict[VolumeLabels, dict[str, str]] = {}
        self._volume_lock = asyncio.Lock()
        self._network_lock = asyncio.Lock()
        self._pending_requests: list[StartRequest] = []
        self._own_events: dict[str, str] = {}
        """The next event of each container, if this runtime causes it and ``start`` or ``create`` has the result."""
        self._warnings: dict[str, str] = {}
        self._poll_is_due = asyncio.Event()
        self._poll: asyncio.TimerHandle | None = None
        # For each container, on the engine's clock: a time between its last two runs, and the start of its last run.
        self._runs: dict[str, tuple[float, float]] = {}

    @property
    def name(self) -> str:
        return NAME

    def _set_version(self, version: Mapping[str, Any]) -> None:
        self._images.learn(version)
        self._log_rotation.forget()

    def network_checks(self) -> DockerNetworkChecks:
        return DockerNetworkChecks(self._connection, lambda: not self._connection.is_podman and not self._is_remote)

    async def capacity(self) -> Capacity:
        async with self._connection.engine(REQUEST_S_MAX) as docker:
            info = await docker.system.info()
            self.data_root = "" if self._is_remote else str(info.get("DockerRootDir") or "")
            running = await docker.containers.list(filters={"status": ["running", "paused"]})
            published = [port.get("PublicPort", 0) for entry in running for port in entry["Ports"] or ()]
            # An engine on a Unix socket runs on this host, so the ports of other local programs count too.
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
                ignores_networks=self._connection.is_podman,
            )

    async def ping(self) -> None:
        await self._connection.ping()

    async def start_canary(self, name: str) -> str:
        from gary.runtime.docker_canary import start_canary

        return await start_canary(self._connection, name)

    @property
    def _is_remote(self) -> bool:
        return not self._url.startswith("unix:") and urlsplit(self._url).hostname not in _LOOPBACK

    async def sees(self, path: str) -> bool:
        if self._is_remote:
            return False
        try:
            async with self._connection.engine(REQUEST_S_MAX):
                if self._connection.is_podman:
                    return await self._podman_sees(path)
                await self._request("POST", "containers/create", data=docker_mounts.probe("scratch", path))
        except Refused as error:
            if error.status >= 500:
                raise
            return path not in error.detail
        return True

    async def containers(self, node: str | None) -> Sequence[Container]:
        label = api.LABEL_DEPLOYMENT if node is None else f"{api.LABEL_NODE}={node}"
        # Docker 20.10 accepts no new connection while it shuts down, but lists stopping containers as running.
        async with self._connection.engine(REQUEST_S_MAX):
            await self._connection.ping()
        entries = await self._connection.containers(all=True, filters={"label": [label]})
        with self._connection.translated():
            listed = [summary for summary in map(api.summary_of, entries) if summary is not None]
        present = {summary.id for summary in listed}
        self._details = {key: detail for key, detail in self._details.items() if key in present}
        containers = [await self._container(summary) for summary in listed]
        found = [await self._with_cause_of_exit(container) for container in containers if container is not None]
        if any(self._details[c.id].inferred_health and not c.is_paused for c in found if c.id in self._details):
            self._poll_soon()
        return sorted(found, key=lambda c: (c.name, c.id))

    async def _with_cause_of_exit(self, container: Container) -> Container:
        id, detail = container.id, self._details.get(container.id)
        if container.state is not ContainerState.EXITED or is_one_off(container.labels.slot):
            return container
        is_stopped = None if detail is None else detail.is_stopped_by_hand
        if is_stopped is None:
            is_stopped = await was_stopped(self._connection, id, container.started_at_s, self._engine_time_s)
            if detail is not None and self._details.get(id) is detail:
                self._details[id] = replace(detail, is_stopped_by_hand=is_stopped)
        return replace(container, is_stopped_by_hand=is_stopped)

    async def other_writers(self) -> Sequence[OtherWriter]:
        return await self._other_writers.current() if self._has_data else ()

    def _poll_soon(self) -> None:
        if self._poll is not None:
            self._poll.cancel()
        self._poll = asyncio.get_running_loop().call_later(HEALTH_POLL_S, self._poll_is_due.set)

    async def _container(self, summary: api.Summary) -> Container | None:
        """Return a listed container with its details, inspecting it unless they are cached. None if it was removed."""
        detail = self._details.get(summary.id)
        if detail is not None and detail.sign == summary.sign and detail.inferred_health is None:
            return summary.container(detail)
        try:
            return await self._inspect(summary.id)
        except ContainerMissing:
            return None

    async def _inspect(self, id_or_name: str) -> Container | None:
        """Inspect a container. Return None if Gary does not manage it. Raises ``ContainerMissing``."""
        try:
            async with self._connection.engine(REQUEST_S_MAX) as docker:
                read = api.inspected(await docker.containers.container(id_or_name).show(), self._details)
        except Refused as error:
            if error.status == 404:
                raise ContainerMissing(id_or_name) from error
            raise
        if read is None:
            return None
        summary, detail = read
        self._has_data |= detail.has_writable_mounts
        detail = replace(detail, warning=self._warnings.get(summary.id, detail.warning))
        self._details[summary.id] = detail.following(self._details.get(summary.id))
        return summary.container(detail)

    async def create(self, request: StartRequest) -> Container:
        return await self._ensure(request, runs=False)

    async def start(self, request: StartRequest) -> Container:
        if is_one_off(request.labels.slot):
            return await self._start_once(request)
        return await self._ensure(request, runs=True)

    async def _start_once(self, request: StartRequest) -> Container:
        """Start a created one-off container. It is never replaced, because its client is attached to it."""
        with suppress(ContainerMissing):
            container = await self._inspect(request.name)
            if container and request.labels.owns(container.labels) and container.state is ContainerState.CREATED:
                return await self._run(container.id, request)
        raise StartRefused("another program has started or removed the container")

    async def _ensure(self, request: StartRequest, *, runs: bool) -> Container:
        self._pending_requests.append(request)
        try:
            return await self._create_with_retries(request, runs=runs)
        finally:
            self._pending_requests.remove(request)

    async def _create_with_retries(self, request: StartRequest, *, runs: bool) -> Container:
        service = request.service
        found = None if service.pin is None else await self._find_pinned_image(service, service.pin)
        if service.pin is not None and found is None:
            return await self._reuse_without_image(request, runs=runs)
        pulled = (
            not found and service.pull_policy is PullPolicy.ALWAYS and not await self._container_exists(request.name)
        )
        if pulled:
            await self._pulls.pull(service.image, service.platform)
        for attempt in range(START_ATTEMPTS):
            try:
                create = partial(self._create_from, found) if found else self._create
                container_id = await create(request, runs=runs)
            except Refused as error:
                if api.is_name_conflict_error(error.detail):
                    present = await self._reuse_existing(request, runs=runs)
                    if present is not None:
                        return present
                    # The engine reserves a name shortly before the container appears and after it disappears.
                    await asyncio.sleep(attempt * REMOVAL_POLL_S)
                elif not api.is_image_missing_error(error.detail):
                    raise StartRefused(shorten_error(error.detail)) from error
                elif not found and service.pull_policy is PullPolicy.NEVER:
                    raise ImageMissing(service.image, "pull_policy is never; load the image on this node") from error
                elif found or pulled:
                    raise ImageMissing(request.service.image, shorten_error(error.detail)) from error
                else:
                    await self._pulls.pull(service.image, service.platform)
                    pulled = True
            else:
                return await (self._run(container_id, request) if runs else self._inspect_new(container_id))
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
            container = await self._inspect(request.name)
            is_wanted = container is not None and request.labels.satisfied_by(container.labels)
            if is_wanted and (present := await self._reuse_existing(request, runs=runs)):
                return present
        raise ImageMissing(request.service.image, "the engine does not have the exact image version that was deployed")

    async def _create_from(self, image: FoundImage, request: StartRequest, *, runs: bool) -> str:
        """Create a container from the image's readable name, or from its id if the tag has just been moved."""
        named = replace(request, service=replace(request.service, image=image.name))
        container_id = await self._create(named, image.inspected, runs=runs)
        async with self._connection.engine(START_S_MAX) as docker:
            container, id = docker.containers.container(container_id), image.inspected["Id"]
            if (await container.show())["Image"].removeprefix("sha256:") == id.removeprefix("sha256:"):
                return container_id
            await container.delete()
        by_id = replace(request, service=replace(request.service, image=id))
        return await self._create(by_id, image.inspected, runs=runs)

    async def _container_exists(self, name: str) -> bool:
        try:
            await self._inspect(name)
        except ContainerMissing:
            return False
        return True

    async def _create(self, request: StartRequest, image: Mapping[str, Any] | None = None, *, runs: bool) -> str:
        """Create a container, and return its ID. ``image`` is its inspected image, if that is already known.

        ``runs``: the caller then starts it, or the existing container with its name.
        """
        async with self._connection.engine(START_S_MAX) as docker:
            service, version = request.service, api_versions.numbers(docker.api_version.removeprefix("v"))
            body = api.configuration(request, version)  # Raises before any volume is created.
            if self._connection.is_podman:
                await self._check_paths(service)
            if image is None:
                name = quote(service.image, safe="/:@")
                image = await self._named_images.get(name, partial(docker.images.inspect, name))
            mounts = await self._ensure_volumes(request, image)
            if (runs or is_one_off(request.labels.slot)) and (data := docker_volumes.data_mounts(request, mounts)):
                await self.projects().check_no_instance(request.application, service.name, data)
            if not self._connection.is_podman:
                await self._check_binds(service)
            body["HostConfig"] |= docker_mounts.configuration(mounts, request.application)
            # Not on Podman: it creates the bridge only with the first container, and assigns the router's address to
            # containers.
            for attachment in () if self._connection.is_podman else request.attachments[:1]:
                await self._ensure_network(attachment)
                docker_networks.attach(body, attachment, await asyncio.to_thread(search_domains))
                docker_networks.add_fallback_dns(body, request.attachments, version)
                docker_networks.set_hostname(body, request.name)
            if service.mac_address:
                docker_networks.set_mac_address(body, service.mac_address, version)
            # Also without hooks, or a label of the service or its image could supply a privileged one.
            body["Labels"][api.pre_stop_label(request.name)] = json.dumps(api.executions(service.pre_stop))
            parameters = {"name": request.name} | ({"platform": service.platform} if service.platform else {})
            created = await self._log_rotation.create(parameters, body)
            container_id = str(created["Id"])
            if warning := api.warning_in(created):
                _remember(self._warnings, container_id, warning)
            return container_id

    async def _connect_networks(self, container_id: str, further: Sequence[Attachment]) -> None:
        """Connect a container to its additional networks. Before API 1.44, it can be created with only one.

        This runs before every start, because the agent may have been restarted since it created the container.
        """
        if not further:
            return
        present = docker_networks.joined(await self._request("GET", f"containers/{container_id}/json"))
        for attachment in further:
            await self._ensure_network(attachment)
            if bridge(attachment.network) not in present:
                endpoint = {"Container": container_id, "EndpointConfig": docker_networks.endpoint(attachment)}
                await self._request("POST", f"networks/{bridge(attachment.network)}/connect", data=endpoint)

    async def _ensure_network(self, attachment: Attachment) -> None:
        async with self._network_lock:
            name = bridge(attachment.network)
            present = await self._request("GET", "networks", params={"filters": {"name": [f"^{name}$"]}})
            if any(docker_networks.matches_attachment(network, attachment) for network in present):
                return
            for network in present:  # The settings have changed. Deleting fails while the network is in use.
                await self._request("DELETE", f"networks/{network['Id']}")
            await self._request("POST", "networks/create", data=docker_networks.creation(attachment))

    async def keep_networks(self, wanted: Collection[str]) -> None:
        async with self._network_lock, self._connection.engine(REQUEST_S_MAX):
            filters = {"label": [docker_networks.LABEL_NETWORK]}
            listed = await self._request("GET", "networks", params={"filters": filters})
            # ``wanted`` may be out of date, so also keep the networks of containers that are being created.
            kept = {
                *wanted,
                *(place.network for request in self._pending_requests for place in request.attachments),
            }
            if unwanted := docker_networks.unwanted(listed, kept):
                # A container that has not started yet needs its network too. It may belong to another agent.
                containers = await self._connection.containers(all=True)
                used = {name for container in containers for name in docker_networks.joined(container)}
                for name in sorted(unwanted - used):
                    await self._request("DELETE", f"networks/{name}")

    async def _ensure_volumes(self, request: StartRequest, image: Mapping[str, Any]) -> Sequence[Mount]:
        """Create the container's missing volumes, and return its mounts with the volume names filled in."""
        mounts = docker_volumes.with_image_volumes(request.service.mounts, image)
        if request.image_volume is not None:
            try:
                declared = [await request.image_volume(mount.target) for mount in mounts[len(request.service.mounts) :]]
            except Refused as error:  # The engine has refused to list its storage, not to create this container.
                raise EngineUnavailable(self.name, error.detail) from error
            mounts = (*request.service.mounts, *declared)
        if all(mount.type is not MountType.VOLUME for mount in mounts):
            return mounts
        filters = docker_volumes.slot_filters(request.labels)
        provision = docker_volumes.plan_volumes(
            request,
            mounts,
            await self._connection.volumes(START_S_MAX),
            await self._connection.containers(START_S_MAX, all=True, filters=filters),
            self._previous_volumes.get(request.labels.of_volumes, {}),
            lambda: secrets.token_hex(32),
        )
        for missing in provision.missing:
            await create_volume(self._connection, missing)
        return provision.mounts

    async def _check_paths(self, service: Service) -> None:
        """Reject a bind mount whose source is missing, as Docker does. Podman would create it and hide missing data.

        The engine does the check, because the agent may not share its file system. The API has no such call, but Podman
        creates a bind-type volume only if the path exists. That volume is never mounted and is deleted immediately.
        """
        for path in sorted({mount.source for mount in service.mounts if docker_mounts.needs_path(mount)}):
            if not await self._podman_sees(path):
                raise StartRefused(shorten_error(f"bind source path does not exist: {path}"))

    async def _podman_sees(self, path: str) -> bool:
        probe = {"Driver": "local", "DriverOpts": {"type": "bind", "device": path}}
        try:
            made = await self._request("POST", "volumes/create", data=probe)
        except Refused as error:
            return not api.is_path_missing_error(error.detail)
        await self._request("DELETE", f"volumes/{made['Name']}")
        return True

    async def _check_binds(self, service: Service) -> None:
        """Reject a missing bind mount source that Docker would create because the mount is passed in ``Binds``."""
        for mount in service.mounts:
            if docker_mounts.is_in_binds(mount) and docker_mounts.needs_path(mount):
                probe = docker_mounts.probe(service.image, mount.source)
                try:
                    await self._request("POST", "containers/create", data=probe)
                except Refused as error:
                    if error.status != 400 or "does not exist" in error.detail:
                        raise

    async def _reuse_existing(self, request: StartRequest, *, runs: bool) -> Container | None:
        """Resolve a name conflict: return the existing container if it is up to date, and start it if ``runs`` is set.

        Return None if the name is now free, because the container was outdated or unusable and has been removed.
        """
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
        if self._has_wrong_volumes(container):
            await self.stop(container.id, 0)
            return None
        after_s = await self._engine_time_s() if container.started_at_s else 0.0
        try:
            return await self._run(container.id, request, after_s)
        except StartRefused:
            return None  # The container was removed. The caller creates a new one and reports its error, if any.

    async def _engine_time_s(self) -> float:
        """Return the current time on the engine's clock.

        A time taken just before a restart is the only reliable boundary between two runs in a log. On a busy host, a
        run's last lines are dated after its exit, and the next run's first lines before its start.
        """
        async with self._connection.engine(REQUEST_S_MAX) as docker:
            return api.seconds_of((await docker.system.info()).get("SystemTime"))

    async def _run(self, container_id: str, request: StartRequest, after_s: float = 0.0) -> Container:
        """Start a created or exited container. If the engine refuses to start it, remove the container.

        ``after_s`` is a time after the container's previous run, if it had one.
        """
        _remember(self._runs, container_id, (after_s, math.inf))
        _remember(self._own_events, container_id, "start")
        try:
            container = await self._start_and_inspect(container_id, request)
        except BaseException:
            self._own_events.pop(container_id, None)
            self._poll_is_due.set()  # The container may be running, and its event may have been skipped.
            raise
        _remember(self._runs, container_id, (after_s, container.started_at_s))
        return container

    async def _start_and_inspect(self, container_id: str, request: StartRequest) -> Container:
        try:
            async with self._connection.engine(START_S_MAX) as docker:
                if not self._connection.is_podman:
                    await self._connect_networks(container_id, request.attachments[1:])
                async with starting_as_victim(container_id, self._proc) if request.is_oom_victim else nullcontext():
                    await docker.containers.container(container_id).start()
        except Refused as error:
            await self.stop(container_id, 0)
            refusal = PortTaken if api.is_port_in_use_error(error.detail) else StartRefused
            raise refusal(shorten_error(error.detail)) from error
        if request.service.post_start:
            await self._run_post_start(container_id, request.service)
        return await self._inspect_new(container_id)

    async def _run_post_start(self, container_id: str, service: Service) -> None:
        hooks = api.executions(service.post_start)
        if failure := await self._run_hooks(container_id, hooks, START_S_MAX):
            await self.stop(container_id, 0)
            raise StartRefused(f"post_start failed: {failure}")

    async def _run_pre_stop(self, container: Container, grace: int) -> int:
        """Run the container's ``pre_stop`` hooks, and return the remaining grace period in seconds.

        After running hooks it returns at least 1, so that the stop signal is still sent.
        """
        hooks, loop = self._details[container.id].pre_stop, asyncio.get_running_loop()
        if not hooks or not grace or container.state is not ContainerState.RUNNING or container.is_paused:
            return grace
        until_s = loop.time() + grace
        if failure := await self._run_hooks(container.id, hooks, grace):
            logger.warning("the pre_stop hook of container %s failed: %s", container.name, failure)
        return max(1, math.ceil(until_s - loop.time()))

    async def _run_hooks(self, container_id: str, bodies: Sequence[Mapping[str, Any]], limit_s: float) -> str:
        from gary.runtime import docker_hooks

        return await docker_hooks.run(self._connection, container_id, bodies, limit_s)

    async def _inspect_new(self, container_id: str) -> Container:
        """Inspect a container that was just created or started."""
        try:
            container = await self._inspect(container_id)
        except ContainerMissing as error:
            raise StartRefused("another program removed the container while it was starting") from error
        if container is None:
            raise EngineUnavailable(self.name, "the new container does not have the labels that it was created with")
        return container

    @property
    def engine_url(self) -> str:
        return self._url

    async def look_at_image(self, name: str) -> Pin | None:
        return await self._images.look_at(name)

    async def identify_image(self, repository: str, id: str) -> Pin | None:
        return await self._images.identify(repository, id)

    async def ask_registry(self, name: str, login: RegistryCredentials | None) -> Pin:
        await self._connection.connect()
        with self._connection.translated():
            return await self._images.ask_registry(name, login)

    async def pull(self, image: Image, login: RegistryCredentials | None) -> Pin:
        await self._connection.connect()
        with self._connection.translated():
            return await self._images.pull(image, login)

    async def has_image(self, image: Image) -> bool:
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

    async def set_frozen(self, container_id: str, *, is_frozen: bool) -> bool:
        action = "pause" if is_frozen else "unpause"
        try:
            await self._connection.send("POST", f"containers/{container_id}/{action}")
        except Refused as error:
            try:
                container = await self._inspect(container_id)
            except ContainerMissing:
                return False
            if container is None or container.state is not ContainerState.RUNNING:
                return False
            if container.is_paused != is_frozen:
                logger.warning("cannot %s container %s: %s", action, container.name, shorten_error(error.detail))
                return False
        return True

    async def stop(self, container_id: str, grace_s: float) -> None:
        grace = math.ceil(grace_s)
        try:
            container = await self._inspect(container_id)
        except ContainerMissing:
            return
        if container is None:
            return  # The user has renamed the container since it was listed, so Gary no longer manages it.
        self._remember_volumes(container)
        grace = await self._run_pre_stop(container, grace)
        try:
            async with self._connection.engine(grace + START_S_MAX) as docker:
                handle = docker.containers.container(container_id)
                if grace:
                    await handle.stop(t=grace)
                await handle.delete(force=True)
        except Refused as error:
            if api.is_removal_in_progress_error(error.detail):
                await self._wait_until_removed(container_id)
            elif error.status != 404:
                raise StopFailed(shorten_error(error.detail)) from error
        for known in (self._details, self._warnings, self._runs):
            known.pop(container_id, None)

    async def _wait_until_removed(self, container_id: str) -> None:
        """Wait until another client's removal of the container finishes. Its name stays in use until then."""
        loop = asyncio.get_running_loop()
        until_s = loop.time() + START_S_MAX
        while loop.time() < until_s:
            if not await self._container_exists(container_id):
                return
            await asyncio.sleep(REMOVAL_POLL_S)
        raise StopFailed(
            f"the engine has not finished removing the container after {START_S_MAX:g} s; check for a slow disk"
        )

    def _remember_volumes(self, container: Container) -> None:
        """Remember the anonymous volumes of a container before its removal, so that its replacement gets them."""
        mounted = self._details[container.id].anonymous_volumes
        if not mounted or container.state is ContainerState.CREATED:
            return  # A container that never ran got its volumes from another one, which may still run.
        slot = container.labels.of_volumes
        if not is_one_off(container.labels.slot):
            _remember(self._previous_volumes, slot, self._previous_volumes.get(slot, {}) | dict(mounted))

    def _has_wrong_volumes(self, container: Container) -> bool:
        """Whether a container that has never run has other anonymous volumes than the replica's previous container.

        This happens if Gary 0.1 created it, because that version gives a replacement container new volumes.
        """
        mounted = dict(self._details[container.id].anonymous_volumes)
        left = self._previous_volumes.get(container.labels.of_volumes, {})
        is_new = container.state is ContainerState.CREATED
        return is_new and any(mounted.get(target, name) != name for target, name in left.items())

    async def main_processes(self, container_ids: Collection[str] | None = None) -> Mapping[str, int]:
        pids = {id: each.pid for id, each in self._details.items() if container_ids is None or id in container_ids}
        if not pids:
            return {}
        return await asyncio.to_thread(lambda: {id: p for id, p in pids.items() if is_in_container(p, id, self._proc)})

    async def living(self) -> Collection[str]:
        return [id for id, detail in self._details.items() if is_in_container(detail.pid, id, self._proc)]

    async def volumes(self, *, with_sizes: bool = False) -> Sequence[Volume]:
        limit_s = SIZES_S_MAX if with_sizes else REQUEST_S_MAX
        listed = await self._connection.volumes(limit_s)
        containers = await self._connection.containers(limit_s, all=True)
        usage = (
            await self._request("GET", "system/df", params={"type": "volume"}, limit_s=limit_s) if with_sizes else {}
        )
        with self._connection.translated():
            return docker_volumes.parse_volumes(listed, containers, docker_volumes.sizes_of(usage))

    def volume_store(self) -> VolumeStore:
        from gary.runtime.docker_volume_store import DockerVolumeStore

        return DockerVolumeStore(self._connection, self._previous_volumes)

    def projects(self) -> DockerProjects:
        from gary.runtime.docker_projects import DockerProjects

        return DockerProjects(self._connection, self._previous_volumes, self.data_root, is_remote=self._is_remote)

    async def remove_volume(self, name: str) -> None:
        # Remove one at a time, and only existing volumes: Podman treats an unknown name as a prefix of another name.
        async with self._volume_lock:
            found = next((volume for volume in await self.volumes() if volume.name == name), None)
            if found is None:
                return
            if not found.is_garys:
                raise VolumeKept(name, "it does not belong to Gary")
            try:
                await self._connection.attempt("DELETE", f"volumes/{name}", 404)
                if found.is_anonymous:
                    await self._connection.attempt("DELETE", f"volumes/{docker_volumes.ADOPTION_PREFIX}{name}", 404)
            except Refused as error:
                raise VolumeKept(name, error.detail) from error

    def logs(
        self, container_id: str, *, follow: bool, tail: int | None, since_s: float = 0.0
    ) -> AsyncGenerator[LogChunk, None]:
        return self._read_log(container_id, None, follow=follow, tail=tail, since_s=since_s)

    def timed_logs(
        self, container_id: str, window: LogWindow, *, follow: bool, tail: int | None, since_s: float = 0.0
    ) -> AsyncGenerator[LogChunk, None]:
        is_over = window.until_s <= time.time()
        if tail and is_over:
            # The engine takes the last lines of the whole log first, and then drops those that are too new.
            return docker_logs.last_lines(
                lambda: self._read_log(container_id, window, follow=False, tail=None, since_s=since_s), tail
            )
        return self._read_log(container_id, window, follow=follow and not is_over, tail=tail, since_s=since_s)

    async def _read_log(
        self, container_id: str, window: LogWindow | None, *, follow: bool, tail: int | None, since_s: float
    ) -> AsyncGenerator[LogChunk, None]:
        """Yield a container's log. With a ``window``, yield only the lines in it, with their times."""
        parameters = {"stdout": 1, "stderr": 1, "follow": int(follow), "tail": "all" if tail is None else tail}
        frames, until_s = docker_logs.LogFrames(), math.inf
        first_s = self._first_line_s(container_id, since_s) if since_s else 0.0
        if window is not None:
            frames, first_s, until_s = docker_logs.TimedLogFrames(), max(first_s, window.since_s), window.until_s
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
            raise LogUnreadable(api.log_error_message(error.detail)) from error

    async def _read_until(self, content: StreamReader, until_s: float) -> bytes:
        """Return the next data of a stream, or none if it has ended or is silent after the Unix time ``until_s``."""
        if until_s == math.inf:
            return await self._connection.read(content)
        try:
            async with asyncio.timeout(max(0.0, until_s - time.time()) + LOG_SILENCE_S):
                return await self._connection.read(content)
        except TimeoutError:
            return b""

    async def unrotated_logs(self, container_ids: Collection[str]) -> Mapping[str, int | None]:
        paths = await self._of_each(container_ids, "json", {}, docker_logs.unrotated_path)
        return {id: await asyncio.to_thread(self._log_size_bytes, id, path) for id, path in paths.items()}

    def _log_size_bytes(self, container_id: str, path: str) -> int | None:
        """Return the size of a log file. The API does not report it, and usually only root may look at the file."""
        try:
            return Path(path).stat().st_size if container_id in path else None
        except OSError:
            return None

    async def changed_directories(
        self, container_id: str, within_s: float, ignored: Collection[str]
    ) -> list[str] | None:
        from gary.runtime.writable_layer import changed_directories

        detail = self._details.get(container_id)
        if detail is None or not is_in_container(detail.pid, container_id, self._proc):
            return None
        return await asyncio.to_thread(
            changed_directories, self._proc / str(detail.pid), time.time() - within_s, ignored
        )

    async def usage(self, container_ids: Collection[str]) -> Mapping[str, Usage]:
        return await self._of_each(container_ids, "stats", {"stream": 0, "one-shot": 1}, docker_stats.usage_of)

    async def _of_each(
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

    def _first_line_s(self, container_id: str, started_at_s: float) -> float:
        after_s, until_s = self._runs.get(container_id, (0.0, 0.0))
        if after_s <= started_at_s <= until_s:
            return after_s
        return api.first_line_s(started_at_s, self._details.get(container_id))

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
                self._own_events.clear()
                self._other_writers.forget()
                yield None
                async for line in self._connection.lines(content):
                    event = api.event_of(line)
                    if event.action == "kill" and not event.ended:
                        continue  # If the signal ends the container, another event follows.
                    is_known = event.container_id in self._details
                    is_own = self._own_events.pop(event.container_id, None) == event.action
                    if is_own and (event.action == "start" or not is_known):  # A listing may have seen a deleted one.
                        continue
                    is_other = event.action == "rename" or (not is_known and event.action in ("start", "die", "died"))
                    if is_other:
                        self._other_writers.forget(event.container_id)
                    if not event.has_our_label and not is_known and not (is_other and self._has_data):
                        continue
                    if event.ended:
                        # Drop the cached details. If the container restarts before the next listing, they would look
                        # current.
                        self._details.pop(event.container_id, None)
                    yield None
                raise EngineUnavailable(self.name, "the engine closed the event stream")
        except EngineUnavailable:
            self._connection.forget_version()
            raise

    async def close(self) -> None:
        self._images.close()
        await self._pulls.close()
        await self._connection.close()


def _remember(cache: dict[K, V], key: K, value: V) -> None:
    """Store a value in a bounded cache, and evict the oldest entry if the cache is full."""
    cache.pop(key, None)
    cache[key] = value
    if len(cache) > REMEMBERED_MAX:
        del cache[next(iter(cache))]
