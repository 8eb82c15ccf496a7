"""The client's side of ``gary port-forward``: listen on loopback, and open a stream for each connection."""

from __future__ import annotations

import errno
import socket
import threading
import time
from collections.abc import Callable
from contextlib import ExitStack
from typing import Final

from gary.model.errors import CommandError, ErrorCode
from gary.transfer.containers.client import Target
from gary.transfer.containers.sockets import relay, reset_on_close
from gary.transfer.errors import TransferFailed

OPENING_MAX: Final = 16
"""How many streams are opened at once. A worker drops connections if too many have not presented their ticket yet."""
ACCEPT_PAUSE_S: Final = 1.0


def listen(port: int) -> list[socket.socket]:
    """Listen on ``port`` of 127.0.0.1 and, if this machine has it, of ::1. 0 is any port. Raises ``CommandError``."""
    listeners: list[socket.socket] = []
    try:
        listeners.append(socket.create_server(("127.0.0.1", port), backlog=socket.SOMAXCONN))
        port = listeners[0].getsockname()[1]
        listeners.append(socket.create_server(("::1", port), family=socket.AF_INET6, backlog=socket.SOMAXCONN))
    except OSError as error:
        if listeners and error.errno != errno.EADDRINUSE:
            return listeners
        for listener in listeners:
            listener.close()
        reason = "it is in use" if error.errno == errno.EADDRINUSE else str(error.strerror).partition(" (")[0]
        hint = "choose another local port with LOCAL:REMOTE, or any free one with :REMOTE"
        raise CommandError(ErrorCode.UNAVAILABLE, f"cannot listen on local port {port}: {reason}", hint) from error
    return listeners


class Forwarder:
    """Forwards connections to ``target`` in background threads, while the ticket's first stream is open.

    ``warn`` is told why a connection has failed.
    """

    def __init__(self, target: Target, warn: Callable[[str], None]) -> None:
        self._target = target
        self._warn = warn
        self._opening = threading.Semaphore(OPENING_MAX)

    def start(self, listener: socket.socket, port: int) -> None:
        """Forward the connections of ``listener`` to the container's ``port``, until ``listener`` is closed."""
        threading.Thread(target=self._accept, args=(listener, port), daemon=True).start()

    def _accept(self, listener: socket.socket, port: int) -> None:
        while True:
            try:
                sock, _ = listener.accept()
            except OSError as error:
                if listener.fileno() < 0:
                    return
                self._warn(f"cannot accept a connection: {error.strerror}")
                time.sleep(ACCEPT_PAUSE_S)
            else:
                self._opening.acquire()
                threading.Thread(target=self._forward, args=(sock, port), daemon=True).start()

    def _forward(self, sock: socket.socket, port: int) -> None:
        with sock, ExitStack() as stack:
            try:
                try:
                    channel = stack.enter_context(self._target.connect())
                finally:
                    self._opening.release()
                sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                channel.send(connect=port)
                relay(channel, sock)
                channel.receive()  # The worker confirms that it has delivered everything.
            except (TransferFailed, CommandError) as error:
                reset_on_close(sock)
                self._warn(f"a connection to port {port} failed: {error}")
            except OSError:
                return  # The local program has reset its own connection.
