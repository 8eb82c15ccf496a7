"""Creates and removes the engine's bridge network for each of Gary's private networks."""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager
from functools import partial

from gary.docker_client.client import REQUEST_S_MAX
from gary.network.base import bridge
from gary.runtime.base import (
    Attachment,
    StartRequest,
)
from gary.runtime.docker import networks
from gary.runtime.docker.connection import START_S_MAX, Connection
from gary.runtime.linux.dockerd_settings import LocalDockerd
from gary.runtime.shared_lookups import SharedLookups


class Bridges:
    def __init__(self, connection: Connection, dockerd: LocalDockerd) -> None:
        self._connection = connection
        self._dockerd = dockerd
        self._request = partial(connection.query, limit_s=START_S_MAX)
        self._lock = asyncio.Lock()
        self._lookups: SharedLookups[Collection[str]] = SharedLookups()
        self._pending_requests: list[StartRequest] = []

    @contextmanager
    def keeping_for(self, request: StartRequest) -> Iterator[None]:
        """Protect the networks of ``request`` from ``keep`` while its container is being created."""
        self._pending_requests.append(request)
        try:
            yield
        finally:
            self._pending_requests.remove(request)

    async def ensure(self, attachment: Attachment) -> Attachment:
        """Create the network, or replace one that has other settings. Concurrent callers share the requests.

        Return ``attachment`` with its IPv6 address, if it has one in that network.
        """
        key = attachment.network, attachment.addresses, attachment.is_internal, attachment.ipv6, attachment.ipv6_subnet
        subnets = await self._lookups.get(key, partial(self._find_or_create, attachment))
        return networks.with_ipv6_address(attachment, subnets)

    async def _find_or_create(self, attachment: Attachment) -> Collection[str]:
        """Return the subnets of the network."""
        async with self._lock:
            name = bridge(attachment.network)
            present = await self._request("GET", "networks", params={"filters": {"name": [f"^{name}$"]}})
            for network in present:
                if networks.matches_attachment(network, attachment):
                    return networks.subnets_of(network)
            for network in present:  # The settings have changed. Deleting fails while the network is in use.
                await self._request("DELETE", f"networks/{network['Id']}")
            body = networks.creation(attachment, await self._dockerd.settings())
            await self._request("POST", "networks/create", data=body)
            return networks.subnets_of(body)

    async def connect(self, container_id: str, further: Sequence[Attachment]) -> None:
        """Connect a container to its additional networks. Before API 1.44, it can be created with only one.

        This runs before every start, because the agent may have been restarted since it created the container.
        """
        if not further:
            return
        present = networks.joined(await self._request("GET", f"containers/{container_id}/json"))
        for attachment in further:
            settings = networks.endpoint(await self.ensure(attachment))
            if bridge(attachment.network) not in present:
                endpoint = {"Container": container_id, "EndpointConfig": settings}
                await self._request("POST", f"networks/{bridge(attachment.network)}/connect", data=endpoint)

    async def rejoin(self, container_id: str, request: StartRequest) -> None:
        """Connect a stopped container to the networks that were pruned. It remembers them by their former ids."""
        await self.reconnect(container_id, request.attachments, request.service.mac_address)

    async def reconnect(self, container_id: str, attachments: Sequence[Attachment], mac_address: str) -> None:
        """Connect a container to each of its networks that it lacks, and create those that were removed."""
        found = await self._request("GET", f"containers/{container_id}/json")
        for attachment in attachments:
            settings = networks.endpoint(await self.ensure(attachment))
            name = bridge(attachment.network)
            former = (found["NetworkSettings"]["Networks"] or {}).get(name)
            # A failed attempt leaves a running container with an entry that has no address.
            if former is not None and (former.get("IPAddress") or not found["State"].get("Running")):
                if former["NetworkID"] in ("", (await self._request("GET", f"networks/{name}"))["Id"]):
                    continue
                await self._request(
                    "POST", f"networks/{name}/disconnect", data={"Container": container_id, "Force": True}
                )
            if mac_address and attachment is attachments[0]:
                settings["MacAddress"] = mac_address
            await self._request(
                "POST", f"networks/{name}/connect", data={"Container": container_id, "EndpointConfig": settings}
            )

    async def keep(self, wanted: Collection[str]) -> None:
        async with self._lock, self._connection.engine(REQUEST_S_MAX):
            filters = {"label": [networks.LABEL_NETWORK]}
            listed = await self._request("GET", "networks", params={"filters": filters})
            # ``wanted`` may be out of date, so also keep the networks of containers that are being created.
            kept = {
                *wanted,
                *(place.network for request in self._pending_requests for place in request.attachments),
            }
            if unwanted := networks.unwanted(listed, kept):
                # A container that has not started yet needs its network too. It may belong to another agent.
                containers = await self._connection.containers(all=True)
                used = {name for container in containers for name in networks.joined(container)}
                for name in sorted(unwanted - used):
                    await self._request("DELETE", f"networks/{name}")
