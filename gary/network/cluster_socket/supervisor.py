"""Keep this host's cluster sockets served: supervise a server process for each, and send it the listing.

A container mounts the socket's inode, so the socket must stay open for as long as the container runs. The agent and the
server both hold it, and either may restart.
"""

from __future__ import annotations

import asyncio
import logging
import os
import pickle
import shutil
import socket
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from gary.network.cluster_socket.base import CONTROL_NAME, COUNTERS, Listing
from gary.system.child_processes import ServerSupervisor, connect_to
from gary.system.filesystem import closing_descriptor

SOCKET_NAME: Final = "docker.sock"

_log = logging.getLogger(__name__)


class ClusterSocketServers:
    """Each socket has a directory in ``root``, named by its key."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self._servers: dict[str, _SocketSupervisor] = {}
        self._counted: Counter[str] = Counter()

    def counters(self) -> Counter[str]:
        """Return the sums of the counters of all servers, including removed ones."""
        return sum((server.counts for server in self._servers.values()), self._counted.copy())

    async def serve(self, listings: Mapping[str, Listing | None]) -> dict[str, str | OSError]:
        """Serve exactly the sockets in ``listings``, and return the identity of each, or its error.

        An identity changes if the socket had to be created again. Without a listing, a server keeps its last one.
        """
        found: dict[str, str | OSError] = {}
        for key, listing in listings.items():
            try:
                found[key] = await self._servers.setdefault(key, _SocketSupervisor(self._root / key)).serve(listing)
            except OSError as error:
                found[key] = error
        for key in self._servers.keys() - listings.keys():
            await self._servers[key].stop()
            self._counted += self._servers.pop(key).counts
        for directory in [path for path in self._root.glob("*") if path.name not in listings]:
            try:
                await asyncio.to_thread(shutil.rmtree, directory)
            except OSError as error:
                _log.warning("cannot remove an unused cluster socket: %s", error)
        return found

    async def close(self) -> None:
        """Leave the servers running, for the next agent."""
        for server in self._servers.values():
            await server.close()


class _SocketSupervisor(ServerSupervisor):
    TITLE = "the socket's server"
    MODULE = "gary.network.cluster_socket.process"
    SOCKET_COUNT = 1
    COUNTERS = COUNTERS

    def __init__(self, directory: Path) -> None:
        super().__init__()
        self._path = directory.absolute() / SOCKET_NAME

    async def serve(self, listing: Listing | None) -> str:
        if not self._path.is_socket():
            await self.stop()
        await self.send(None if listing is None else pickle.dumps(listing))
        status = self._path.stat()
        return f"{status.st_ino}.{status.st_mtime_ns}"

    async def _connect(self) -> socket.socket | None:
        with self._short_directory() as directory:
            return connect_to(f"{directory}/{CONTROL_NAME}")

    async def _listen(self) -> list[int]:
        return await asyncio.to_thread(self._create_socket)

    def _create_socket(self) -> list[int]:
        if self._path.is_dir():  # An engine creates the source of a bind mount if it is missing.
            self._path.rmdir()
        self._path.unlink(missing_ok=True)
        listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
        with listener, self._short_directory() as directory:
            listener.bind(f"{directory}/{SOCKET_NAME}")
            listener.listen(socket.SOMAXCONN)
            self._path.chmod(0o666)  # A proxy may run as any user. The directory is private.
            return [listener.detach()]

    def _arguments(self) -> Sequence[object]:
        return (self._path.parent,)

    @contextmanager
    def _short_directory(self) -> Iterator[str]:
        """Create the directory, and yield a path to it that fits into a socket address, however long its own is."""
        self._path.parents[1].mkdir(0o700, exist_ok=True)
        self._path.parent.mkdir(0o700, exist_ok=True)
        with closing_descriptor(os.open(self._path.parent, os.O_PATH)) as directory:
            yield f"/proc/self/fd/{directory}"
