"""Supervises the DNS server process: the agent starts or adopts it, sends it records, and restarts it if it dies.

The agent holds the listening sockets too. Queries wait in them while one server replaces another, so none is lost.
``process.py`` describes the protocol.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import logging
import marshal
import os
import select
import signal
import socket
import struct
import sys
import time
from collections import Counter
from collections.abc import Sequence
from functools import cache
from pathlib import Path
from subprocess import DEVNULL
from typing import Final

from gary.network.base import SEARCH_DOMAIN, NetworkFailed, PrivateNetwork
from gary.network.dns.process import LENGTH_SIZE_BYTES, PROCESS_NAME
from gary.network.dns.resolver import NetworkRow, Table
from gary.network.dns.server import COUNTERS, PORT
from gary.network.fdstore import take_stored_sockets
from gary.network.namespace import Namespace
from gary.syscalls import memfd_create

_log = logging.getLogger(__name__)

_CONTROL_ADDRESS: Final = "\0gary-dns"
"""The DNS server's control socket. An abstract address is local to the namespace (so root only) and leaves no file."""
_PACKAGE: Final = Path(__file__).absolute().parent
_PROGRAM: Final = (
    "import sys; sys.path.append(sys.argv[1]); from gary.network.dns.process import main; main(*sys.argv[2:])"
)
_FILE_COUNT: Final = 5
_COUNTERS_SIZE_BYTES: Final = 4096
_TIMEOUT_S: Final = 10.0
_HUNG_S: Final = 3.5
_RESTART_INTERVAL_S: Final = 1.0
_BUFFER_SIZE_BYTES: Final = 4 << 20
"""The UDP socket's buffer size, enough for query bursts of several containers. Only queued messages use memory."""
_SO_SNDBUFFORCE: Final = 32
_SO_RCVBUFFORCE: Final = 33


def table(networks: Sequence[PrivateNetwork]) -> Table:
    """Convert networks into the table of records that the DNS server process answers from."""
    return SEARCH_DOMAIN, [_row(network) for network in networks]


def _row(network: PrivateNetwork) -> NetworkRow:
    clients = {client.address: (dict(client.names), client.networks, client.resolvers) for client in network.clients}
    return network.id, network.addresses, network.is_internal, dict(network.names), dict(network.hosts), clients


class DnsSupervisor:
    """Keeps one DNS server running for the router in ``namespace``, from the first ``serve`` until ``stop``."""

    def __init__(self, namespace: Namespace) -> None:
        self._namespace = namespace
        self._frame = b""
        """The latest table of DNS records, serialized with ``marshal``."""
        self._files: list[int] = []
        """The file descriptors (sockets, counters, stderr) that successive DNS server processes share."""
        self._connection: socket.socket | None = None
        self._pid = 0
        self._counted: Counter[str] = Counter()
        """An offset for the shared query counters: the counts of earlier namespaces, minus those of earlier agents."""
        self._lock = asyncio.Lock()
        self._restart: asyncio.Task[None] | None = None
        self._restart_at = 0.0
        self._stalled: tuple[Counter[str], float] | None = None
        """The counters when a query was first seen waiting, and that time."""

    @property
    def counts(self) -> Counter[str]:
        """The DNS server's query counters since this object was created."""
        return self._counted + self._shared_counts()

    async def serve(self, served: Table) -> None:
        """Send the DNS server a new table of records, and wait until it is in use. Raises ``NetworkFailed``."""
        async with self._lock:
            self._frame = marshal.dumps(served)
            try:
                await self._update()
            except NetworkFailed as failure:
                _log.warning("%s; retrying", failure)
                await self._update()

    def kill_if_hung(self) -> None:
        """Kill a server that leaves queries waiting and answers none, so that it is restarted. Call this regularly."""
        if self._connection is None or not self._pid or not _has_input(self._files[0]):
            self._stalled = None
        elif self._stalled is None or self._stalled[0] != self._shared_counts():
            self._stalled = self._shared_counts(), time.monotonic()
        elif time.monotonic() > self._stalled[1] + _HUNG_S:
            self._stalled = None
            _log.warning("the DNS server has answered no query for %g s", _HUNG_S)
            with contextlib.suppress(OSError):  # The server has already exited.
                if _is_open(self._connection):
                    os.kill(self._pid, signal.SIGKILL)

    async def stop(self) -> None:
        """Kill the DNS server. A server that this agent never connected to exits when its namespace is removed."""
        async with self._lock:
            await self._kill()
            self._release()
            for stored in take_stored_sockets(self._namespace.name, self._namespace.identity):
                stored.close()

    async def close(self) -> None:
        """Disconnect from the DNS server and leave it running."""
        async with self._lock:
            self._disconnect()
            self._release()

    async def _update(self) -> None:
        """Send the DNS table, starting a server if needed. A server that fails is killed. Raises ``NetworkFailed``."""
        try:
            async with asyncio.timeout(_TIMEOUT_S):
                if not self._files:
                    await self._adopt()
                if self._connection is None:
                    await self._start()
                if not await self._request(self._frame):
                    raise ConnectionResetError("the DNS server exited")
        except OSError as error:
            await self._kill()
            timeout_hint = f"no response within {_TIMEOUT_S:g} s; if this repeats, kill the process {PROCESS_NAME}"
            cause = self._last_error() or str(error) or timeout_hint
            raise NetworkFailed(f"cannot update the DNS server: {cause}") from error
        assert self._connection is not None
        asyncio.get_running_loop().add_reader(self._connection, self._exited)

    async def _adopt(self) -> None:
        """Take over the sockets of an earlier agent's DNS server, or create them if no server is running.

        A server from another build of Gary is told to shut down.
        """
        stored = take_stored_sockets(self._namespace.name, self._namespace.identity)
        self._connection = await self._namespace.inside(_connect)
        if self._connection is None:
            self._files = await self._namespace.inside(lambda: _make_files(stored))
            return
        for unused in stored:
            unused.close()
        build, self._files = await self._read_greeting()
        self._counted.subtract(self._shared_counts())
        if build != _build():
            await self._request(b"")
            self._disconnect()

    async def _start(self) -> None:
        """Start the DNS server process in a new session, so that signals for the agent do not reach it."""
        self._connection, theirs = socket.socketpair(type=socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
        with theirs:
            files = [theirs.fileno(), *self._files]
            arguments = [_PACKAGE.parents[2], self._namespace.path, self._namespace.identity, _build(), *files]
            command = ["setsid", "--fork", sys.executable, "-I", "-S", "-B", "-c", _PROGRAM, *map(str, arguments)]
            starter = await asyncio.create_subprocess_exec(
                *command, stdin=DEVNULL, stdout=DEVNULL, stderr=self._files[4], pass_fds=files, cwd="/"
            )
        await starter.wait()
        _, copies = await self._read_greeting()
        for descriptor in copies:
            os.close(descriptor)

    async def _read_greeting(self) -> tuple[str, list[int]]:
        """Receive the DNS server's first message, and return its build id and file descriptors. Raises ``OSError``."""
        assert self._connection is not None
        readable, loop = asyncio.Event(), asyncio.get_running_loop()
        loop.add_reader(self._connection, readable.set)
        try:
            await readable.wait()
        finally:
            loop.remove_reader(self._connection)
        greeting, files, _, _ = socket.recv_fds(self._connection, 1024, _FILE_COUNT)
        if not greeting:
            raise ConnectionResetError("the DNS server exited")
        for descriptor in files:
            os.set_inheritable(descriptor, False)
        pid, build = greeting.decode().split()
        self._pid = int(pid)
        return build, files

    async def _request(self, frame: bytes) -> bytes:
        """Send a frame to the DNS server. Return its reply, or no bytes if it closed the connection. Raises
        ``OSError``.
        """
        assert self._connection is not None
        loop = asyncio.get_running_loop()
        loop.remove_reader(self._connection)
        await loop.sock_sendall(self._connection, len(frame).to_bytes(LENGTH_SIZE_BYTES) + frame)
        return await loop.sock_recv(self._connection, 1)

    def _exited(self) -> None:
        _log.warning("restarting the DNS server, which exited: %s", self._last_error() or "it was killed")
        self._disconnect()
        if self._restart is None:
            self._restart = asyncio.create_task(self._restart_soon())

    async def _restart_soon(self) -> None:
        """Restart the DNS server, at most once per second. If that fails, the agent's next network repair retries."""
        await asyncio.sleep(self._restart_at - time.monotonic())
        async with self._lock:
            self._restart, self._restart_at = None, time.monotonic() + _RESTART_INTERVAL_S
            try:
                await self._update()
            except NetworkFailed as failure:
                _log.warning("%s", failure)

    async def _kill(self) -> None:
        """Kill the DNS server if its connection is still open, which proves that its pid has not been reused."""
        if self._connection is not None and self._pid:
            loop = asyncio.get_running_loop()
            loop.remove_reader(self._connection)
            with contextlib.suppress(OSError):  # The server has already exited, or is stuck in the kernel.
                if _is_open(self._connection):
                    os.kill(self._pid, signal.SIGKILL)
                async with asyncio.timeout(_TIMEOUT_S):
                    await loop.sock_recv(self._connection, 1)
        self._disconnect()

    def _disconnect(self) -> None:
        if self._connection is not None:
            asyncio.get_running_loop().remove_reader(self._connection)
            self._connection.close()
        self._connection, self._pid = None, 0

    def _release(self) -> None:
        if self._restart is not None:
            self._restart.cancel()
        self._counted = self.counts
        for descriptor in self._files:
            os.close(descriptor)
        self._files, self._frame, self._restart = [], b"", None

    def _shared_counts(self) -> Counter[str]:
        if not self._files:
            return Counter()
        values = struct.unpack_from(f"{len(COUNTERS)}Q", os.pread(self._files[3], _COUNTERS_SIZE_BYTES, 0))
        return Counter(dict(zip(COUNTERS, values, strict=True)))

    def _last_error(self) -> str:
        """Return and clear the output that DNS server processes have written to stderr."""
        if not self._files:
            return ""
        stderr = self._files[4]
        written = os.pread(stderr, os.fstat(stderr).st_size, 0)
        os.ftruncate(stderr, 0)
        os.lseek(stderr, 0, os.SEEK_SET)
        return written.decode(errors="replace").strip()


@cache
def _build() -> str:
    """Return the DNS server's build id: a hash of its source code, its installation path and the Python version."""
    sources = [path.read_bytes() for path in sorted(_PACKAGE.glob("*.py"))]
    return hashlib.sha256(repr((sys.version, _PACKAGE, sources)).encode()).hexdigest()[:16]


def _has_input(descriptor: int) -> bool:
    poll = select.poll()
    poll.register(descriptor, select.POLLIN)
    return bool(poll.poll(0))


def _is_open(connection: socket.socket) -> bool:
    try:
        return bool(connection.recv(1, socket.MSG_PEEK))
    except BlockingIOError:
        return True


def _connect() -> socket.socket | None:
    """Connect to the DNS server in the calling thread's network namespace. Return None if no server is running."""
    connection = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
    if connection.connect_ex(_CONTROL_ADDRESS) == 0:
        return connection
    connection.close()
    return None


def _make_files(stored: Sequence[socket.socket]) -> list[int]:
    """Create the DNS server's sockets, counter file and stderr file in the calling thread's network namespace.

    ``stored`` has existing UDP and TCP sockets to reuse, or is empty.
    """
    with contextlib.ExitStack() as stack:
        udp, tcp = map(stack.enter_context, stored or (socket.socket(type=socket.SOCK_DGRAM), socket.socket()))
        control = stack.enter_context(socket.socket(socket.AF_UNIX))
        _enlarge_buffers(udp)
        if not stored:
            tcp.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            udp.bind(("0.0.0.0", PORT))
            tcp.bind(("0.0.0.0", PORT))
        tcp.listen(socket.SOMAXCONN)
        control.bind(_CONTROL_ADDRESS)
        control.listen()
        counters = memfd_create("counters")
        os.ftruncate(counters, _COUNTERS_SIZE_BYTES)
        return [udp.detach(), tcp.detach(), control.detach(), counters, memfd_create("stderr")]


def _enlarge_buffers(udp: socket.socket) -> None:
    for forced, limited in ((_SO_RCVBUFFORCE, socket.SO_RCVBUF), (_SO_SNDBUFFORCE, socket.SO_SNDBUF)):
        try:
            udp.setsockopt(socket.SOL_SOCKET, forced, _BUFFER_SIZE_BYTES)
        except PermissionError:  # In a user namespace, root is bound by the host's buffer limit.
            udp.setsockopt(socket.SOL_SOCKET, limited, _BUFFER_SIZE_BYTES)
