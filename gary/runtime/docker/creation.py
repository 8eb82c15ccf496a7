"""Creates a container, with the volumes and the first network that it needs.

A volume that was created for a container which then failed to start is kept for the replica's next container.
"""

from __future__ import annotations

import asyncio
import json
import math
import secrets
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any
from urllib.parse import quote

from gary.docker_client import api_versions
from gary.docker_client.client import REQUEST_S_MAX
from gary.model.identity import is_one_off, normalized_name
from gary.runtime.base import StartRequest, volume_name
from gary.runtime.docker import container_config, networks, volumes
from gary.runtime.docker import mounts as docker_mounts
from gary.runtime.docker.bridges import Bridges
from gary.runtime.docker.connection import NAME, START_S_MAX, Connection, Refused
from gary.runtime.docker.errors import shorten_error
from gary.runtime.docker.inventory import Inventory, remember
from gary.runtime.docker.log_rotation import default_rotation
from gary.runtime.docker.volume_links import create_volume
from gary.runtime.errors import (
    EngineUnavailable,
    StartRefused,
)
from gary.runtime.linux.dockerd_settings import LocalDockerd
from gary.runtime.linux.host import search_domains
from gary.runtime.other_containers import COMPOSE_PROJECT, COMPOSE_SERVICE
from gary.runtime.shared_lookups import SharedLookups
from gary.spec import Mount, MountType, Service
from gary.spec.engine_versions import ApiVersion, api_need
from gary.transfer.images.engine import FoundImage

if TYPE_CHECKING:
    from gary.runtime.docker.projects import DockerProjects


class Creation:
    """Creates the containers of one engine. ``deleting`` gets the ID of a container that is created again."""

    def __init__(
        self,
        connection: Connection,
        inventory: Inventory,
        bridges: Bridges,
        dockerd: LocalDockerd,
        deleting: Callable[[str], None],
        projects: Callable[[], DockerProjects],
    ) -> None:
        self._connection = connection
        self._inventory = inventory
        self._bridges = bridges
        self._dockerd = dockerd
        self._deleting = deleting
        self._projects = projects
        self._request = partial(connection.query, limit_s=START_S_MAX)
        self._named_images: SharedLookups[Mapping[str, Any]] = SharedLookups()
        self._log_settings: Mapping[str, Any] | None = None
        """The settings to add to a container without any, or None if the engine's own are unknown."""
        self._log_lock = asyncio.Lock()

    def forget_log_settings(self) -> None:
        """Find out the engine's settings again. They change only when it restarts."""
        self._log_settings = None

    async def create_from(self, image: FoundImage, request: StartRequest, *, runs: bool) -> str:
        """Create a container from the image's readable name, or from its id if the tag has just been moved."""
        named = replace(request, service=replace(request.service, image=image.name))
        container_id = await self.create(named, image.inspected, runs=runs)
        async with self._connection.engine(START_S_MAX) as docker:
            container, id = docker.containers.container(container_id), image.inspected["Id"]
            if (await container.show())["Image"].removeprefix("sha256:") == id.removeprefix("sha256:"):
                return container_id
            await container.delete()
        by_id = replace(request, service=replace(request.service, image=id))
        return await self.create(by_id, image.inspected, runs=runs)

    async def create(self, request: StartRequest, image: Mapping[str, Any] | None = None, *, runs: bool) -> str:
        """Create a container, and return its ID. ``image`` is its inspected image, if that is already known.

        ``runs``: the caller then starts it, or the existing container with its name.
        """
        async with self._connection.engine(START_S_MAX) as docker:
            service, version = request.service, api_versions.numbers(docker.api_version.removeprefix("v"))
            # This raises before any volume is created.
            body = container_config.configuration(request, self._connection.newest_api)
            if self._connection.is_podman:
                await self._check_paths(service)
            if image is None:
                name = quote(service.image, safe="/:@")
                image = await self._named_images.get(name, partial(docker.images.inspect, name))
            mounts = await self._ensure_volumes(request, image)
            if (runs or is_one_off(request.labels.slot)) and (data := volumes.data_mounts(request, mounts)):
                await self._projects().check_no_instance(request.application, service.name, data)
            if not runs:
                mounts = await self._sparing_compose(request, mounts)
            if not self._connection.is_podman:
                await self._check_binds(service)
            body["HostConfig"] |= docker_mounts.configuration(mounts, request.application)
            # Not on Podman: it creates the bridge only with the first container, and assigns the router's address to
            # containers.
            for attachment in () if self._connection.is_podman else request.attachments[:1]:
                addressed = await self._bridges.ensure(attachment)
                domains = list((await self._dockerd.settings()).dns_search) or await asyncio.to_thread(search_domains)
                networks.attach(body, addressed, domains)
                networks.add_fallback_dns(body, request.attachments, version)
                networks.set_hostname(body, request.name)
            if service.mac_address:
                networks.set_mac_address(body, service.mac_address, version)
            # Also without hooks, or a label of the service or its image could supply a privileged one.
            body["Labels"][container_config.pre_stop_label(request.name)] = json.dumps(
                container_config.executions(service.pre_stop)
            )
            parameters = {"name": request.name} | ({"platform": service.platform} if service.platform else {})
            created = await self._send(parameters, body, max(version, api_need(service)[0]))
            container_id = str(created["Id"])
            if warning := container_config.warning_in(created):
                remember(self._inventory.warnings, container_id, warning)
            return container_id

    async def _send(self, parameters: Mapping[str, str], body: Mapping[str, Any], api: ApiVersion) -> Any:
        """Send ``containers/create`` with this ``api``, and return the response. The caller limits the time.

        The engine's first container is created without log options, and again with a limit if it got none.
        """
        request = partial(self._connection.query, limit_s=math.inf)

        async def create_with(settings: Mapping[str, Any]) -> Any:
            data = {**body, "HostConfig": {**body["HostConfig"], **settings}}
            path = f"v{api[0]}.{api[1]}/containers/create"
            return await request("POST", path, params=parameters, data=data, versioned_api=False)

        if "LogConfig" in body["HostConfig"]:
            return await create_with({})
        async with self._log_lock:
            if (settings := self._log_settings) is None:
                created = await create_with({})
                inspected = await request("GET", f"containers/{created['Id']}/json")
                settings = self._log_settings = default_rotation(inspected, is_podman=self._connection.is_podman)
                if not settings:
                    return created
                self._deleting(created["Id"])
                await request("DELETE", f"containers/{created['Id']}")
        return await create_with(settings)

    async def _ensure_volumes(self, request: StartRequest, image: Mapping[str, Any]) -> Sequence[Mount]:
        """Create the container's missing volumes, and return its mounts with the volume names filled in."""
        mounts = volumes.with_image_volumes(request.service.mounts, image)
        if request.image_volume is not None:
            try:
                declared = [await request.image_volume(mount.target) for mount in mounts[len(request.service.mounts) :]]
            except Refused as error:  # The engine has refused to list its storage, not to create this container.
                raise EngineUnavailable(NAME, error.detail) from error
            mounts = (*request.service.mounts, *declared)
        if all(mount.type is not MountType.VOLUME for mount in mounts):
            return mounts
        filters = volumes.slot_filters(request.labels)
        provision = volumes.plan_volumes(
            request,
            mounts,
            await self._connection.volumes(START_S_MAX),
            await self._connection.containers(START_S_MAX, all=True, filters=filters),
            self._inventory.previous_volumes.get(request.labels.of_volumes, {}),
            lambda: secrets.token_hex(32),
        )
        for missing in provision.missing:
            await create_volume(self._connection, missing)
        return provision.mounts

    async def _sparing_compose(self, request: StartRequest, mounts: Sequence[Mount]) -> Sequence[Mount]:
        """Keep the engine from filling the volumes that the service's container under Compose is still using.

        It would give an empty one the image's owner again. A Redis could then not save when a take-over stops it.
        """
        if all(mount.type is not MountType.VOLUME for mount in mounts):
            return mounts
        filters = {"label": [f"{COMPOSE_PROJECT}={request.application}"]}
        running = await self._connection.containers(START_S_MAX, filters=filters)
        with self._connection.translated():
            own = (c for c in running if normalized_name(c["Labels"].get(COMPOSE_SERVICE, "")) == request.service.name)
            used = {mount.get("Name") for container in own for mount in container.get("Mounts") or ()}
        return [
            replace(mount, flags=(*mount.flags, "nocopy"))
            if mount.type is MountType.VOLUME and volume_name(request.application, mount) in used
            else mount
            for mount in mounts
        ]

    async def sees(self, path: str) -> bool:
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
            return not container_config.is_path_missing_error(error.detail)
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
