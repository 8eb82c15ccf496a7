"""Execute the core's requests for cluster sockets, and mount the sockets in containers."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace

from gary.core.io.io_requests import IoFailure, ServeSockets
from gary.core.networks.cluster_sockets import socket_key
from gary.network.cluster_socket.supervisor import SOCKET_NAME, ClusterSocketServers
from gary.runtime.base import StartRequest
from gary.spec import Mount, MountType


class HostSockets(ClusterSocketServers):
    """The cluster sockets of this host."""

    async def update(self, request: ServeSockets) -> Mapping[str, str | IoFailure]:
        served = await self.serve(request.listings)
        return {
            key: IoFailure(f"cannot serve a cluster socket: {found}") if isinstance(found, OSError) else found
            for key, found in served.items()
        }

    def mounted(self, request: StartRequest) -> StartRequest:
        """Return ``request`` with its service's cluster socket, if it has one, as a bind mount."""
        service = request.service
        if not service.docker_socket:
            return request
        path = self._root.resolve() / socket_key(request.labels.deployment, service) / SOCKET_NAME
        mount = Mount(MountType.BIND, str(path), service.docker_socket, read_only=True)
        return replace(request, service=replace(service, mounts=(*service.mounts, mount)))
