"""Keep this host's cluster sockets served: supervise a server process for each, and send it the listing.

A container mounts the socket's inode, so the socket must stay open for as long as the container runs. The agent and the
server both hold it, and either may restart. A reboot ends both the socket and the container, which mounts the new
socket when it starts again.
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
_IDENTITY_NAME: Final = "identity"

_log = logging.getLogger(__name__)


class ClusterSocketServers:
    """Each socket has a directory in ``root``, named by its key. ``boot_id`` is the host's, or empty if unknown."""

    def __init__(self, root: Path, boot_id: str = "") -> None:
        self._root = root
        self._boot_id = boot_id
        self._servers: dict[str, _SocketSupervisor] = {}
        self._counted: Counter[str] = Counter()

    def counters(self) -> Counter[str]:
        """Return the sums of the counters of all servers, including removed ones."""
        return sum((server.counts for server in self._servers.values()), self._counted.copy())

    async def serve(self, listings: Mapping[str, Listing | None]) -> dict[str, str | OSError]:
        """Serve exactly the sockets in ``listings``, and return the identity of each, or its error.

        An identity changes if the socket had to be created again, except after a reboot. Without a listing, a server
        keeps its last one.
        """
        found: dict[str, str | OSError] = {}
        for key, listing in listings.items():
            try:
                server = self._servers.setdefault(key, _SocketSupervisor(self._root / key, self._boot_id))
                found[key] = await server.serve(listing)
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

    def __init__(self, directory: Path, boot_id: str) -> None:
        super().__init__()
        self._boot_id = boot_id
        self._identities: dict[str, str] = {}
        self._path = directory.absolute() / SOCKET_NAME

    async def serve(self, listing: Listing | None) -> str:
        if not self._path.is_socket():
            await self.stop()
        await self.send(None if listing is None else pickle.dumps(listing))
        status = self._path.stat()
        inode = f"{status.st_ino}.{status.st_mtime_ns}"
        if inode not in self._identities:
            self._identities = {inode: await asyncio.to_thread(self._identify, inode)}
        return self._identities[inode]

    def _identify(self, inode: str) -> str:
        """Return the identity of the socket with this inode. The first one of a boot inherits that of the last one."""
        record, identity = self._path.with_name(_IDENTITY_NAME), inode
        match record.read_text(errors="replace").split() if record.exists() else ():
            case [boot_id, last_inode, last] if last_inode == inode or self._boot_id not in ("", boot_id):
                identity = last
        try:
            record.write_text(f"{self._boot_id} {inode} {identity}")
        except OSError as error:
            _log.warning("cannot save the identity of a cluster socket, so a reboot replaces its proxy: %s", error)
        return identity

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
