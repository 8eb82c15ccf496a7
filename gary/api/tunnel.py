"""Relay bytes between an API client and a node's transfer worker. They are end-to-end TLS, and are not stored."""

from __future__ import annotations

import asyncio
import mmap
import socket
from contextlib import suppress

from gary.model.errors import CommandError, ErrorCode
from gary.transfer.pacer import Pacer
from gary.transfer.protocol import GREETING, READ_TIMEOUT_S, describe_connect_error

BUFFER_BYTES = 128 * 1024
_SWITCHED = b"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: gary-courier\r\n\r\n"


async def connect(host: str, port: int) -> socket.socket:
    """Connect to the transfer worker at ``host`` and ``port``. Raises ``CommandError``.

    The worker's greeting is checked first, so the tunnel cannot be used to send data to another program.
    """
    loop = asyncio.get_running_loop()
    greeting = b""
    with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as sock:
        sock.setblocking(False)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, 10)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, 5)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, 60_000)
        try:
            async with asyncio.timeout(READ_TIMEOUT_S):
                await loop.sock_connect(sock, (host, port))
                while len(greeting) < len(GREETING) and (more := await loop.sock_recv(sock, 1)):
                    greeting += more
        except OSError as error:
            raise CommandError(ErrorCode.UNAVAILABLE, describe_connect_error(host, port, error)) from error
        if greeting != GREETING:
            message = f"a program other than Gary is listening on transfer port {port} of {host}"
            raise CommandError(ErrorCode.REFUSED, message, "set content_port to another port on that host")
        return sock.dup()


def start(client: socket.socket, worker: socket.socket, pacer: Pacer) -> asyncio.Task[None]:
    """Relay between the sockets in a new task, which closes them when it ends."""

    def close(_task: object) -> None:
        client.close()
        worker.close()

    relaying = asyncio.create_task(_relay(client, worker, pacer))
    relaying.add_done_callback(close)
    return relaying


async def _relay(client: socket.socket, worker: socket.socket, pacer: Pacer) -> None:
    """Send ``101 Switching Protocols``, then relay bytes both ways until the transfer worker disconnects.

    The worker disconnects soon after the client does.
    """
    with suppress(OSError), pacer.pacing(worker):  # The client or the worker has disconnected already.
        await asyncio.get_running_loop().sock_sendall(client, _SWITCHED + GREETING)
        sending = asyncio.create_task(_pump(client, worker))
        try:
            await _pump(worker, client)
        finally:
            sending.cancel()
            await asyncio.wait({sending})


async def _pump(source: socket.socket, target: socket.socket) -> None:
    loop = asyncio.get_running_loop()
    buffer = memoryview(mmap.mmap(-1, BUFFER_BYTES, mmap.MAP_PRIVATE))  # A quiet tunnel touches only its first page.
    with suppress(OSError):  # Both ends detect a lost connection and report it themselves.
        try:
            while count := await loop.sock_recv_into(source, buffer):
                await loop.sock_sendall(target, buffer[:count])
                # Neither call yields while the sockets are ready, and gossip probes must still run.
                await asyncio.sleep(0)
        finally:
            target.shutdown(socket.SHUT_WR)
