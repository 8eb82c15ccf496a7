"""Execute the core's requests for cluster sockets, and mount the sockets in containers."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

from gary.core.cluster_sockets import socket_key
from gary.core.io_requests import IoFailure, ServeSockets
from gary.runtime.base import StartRequest
from gary.spec import Mount, MountType

if TYPE_CHECKING:
    from gary.cluster_socket.supervisor import ClusterSocketServers


class HostSockets:
    """The cluster sockets in the directory ``root``. Their code is loaded only on a host that has one."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self._servers: ClusterSocketServers | None = None

    def counters(self) -> Mapping[str, int]:
        return {} if self._servers is None else dict(self._servers.counters)

    async def answer(self, request: ServeSockets) -> Mapping[str, str | IoFailure]:
        if self._servers is None:
            if not request.listings and not any(self._root.glob("*")):
                return {}
            from gary.cluster_socket.supervisor import ClusterSocketServers

            self._servers = ClusterSocketServers(self._root)
        served = await self._servers.serve(request.listings)
        return {
            key: IoFailure(f"cannot serve a cluster socket: {found}") if isinstance(found, OSError) else found
            for key, found in served.items()
        }

    async def close(self) -> None:
        if self._servers is not None:
            await self._servers.close()

    def mounted(self, request: StartRequest) -> StartRequest:
        """Return ``request`` with its service's cluster socket, if it has one, as a bind mount."""
        service = request.service
        if not service.docker_socket:
            return request
        from gary.cluster_socket.supervisor import SOCKET_NAME

        path = self._root.resolve() / socket_key(request.labels.deployment, service) / SOCKET_NAME
        mount = Mount(MountType.BIND, str(path), service.docker_socket, read_only=True)
        return replace(request, service=replace(service, mounts=(*service.mounts, mount)))
