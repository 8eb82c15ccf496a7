"""A socket, with or without TLS, that one thread can read while another writes."""

from __future__ import annotations

import selectors
import socket
import ssl
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import Final

POLL_S: Final = 1.0
_RECORD_BYTES: Final = 2**14
_Selector: Final = getattr(selectors, "PollSelector", selectors.SelectSelector)


class DuplexSocket:
    """Wraps a connected socket, which its owner still closes. Methods block without a timeout, and raise ``OSError``.

    OpenSSL forbids concurrent calls on one connection. So each call is non-blocking and holds a lock, and threads wait
    for the socket without that lock.
    """

    def __init__(self, sock: socket.socket) -> None:
        sock.setblocking(False)
        self._socket = sock
        self._descriptor = sock.fileno()
        self._lock = threading.Lock()
        self._can_cork = sock.family != socket.AF_UNIX and hasattr(socket, "TCP_CORK")

    def receive_into(self, buffer: memoryview) -> int:
        """Wait for data, and return how many bytes were put into ``buffer``. 0 means that the peer sends no more."""
        while True:
            try:
                with self._lock:
                    return self._socket.recv_into(buffer)
            except (BlockingIOError, ssl.SSLWantReadError):
                self._wait(selectors.EVENT_READ, None)
            except ssl.SSLWantWriteError:
                self._wait(selectors.EVENT_WRITE, None)

    def send(self, data: bytes | bytearray | memoryview, gives_up: Callable[[], bool] = lambda: False) -> None:
        """Send all of ``data``. While the peer reads nothing, ``gives_up`` is asked every ``POLL_S``."""
        rest = memoryview(data)
        is_corked = self._can_cork and len(rest) > _RECORD_BYTES  # Otherwise each TLS record wakes the receiver.
        if is_corked:
            self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_CORK, True)
        while rest:
            try:
                with self._lock:
                    rest = rest[self._socket.send(rest) :]
            except (BlockingIOError, ssl.SSLWantWriteError, ssl.SSLWantReadError):
                if not self._wait(selectors.EVENT_WRITE, POLL_S) and gives_up():
                    raise TimeoutError from None
        if is_corked:
            self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_CORK, False)

    def stop_receiving(self) -> None:
        """Wake the thread that waits for data, without telling the peer that its input has ended."""
        self.shut_down(socket.SHUT_RD)

    def shut_down(self, how: int = socket.SHUT_RDWR) -> None:
        """Shut the connection down, which wakes the threads that wait for it."""
        with suppress(OSError):  # The peer has already closed the connection.
            socket.socket.shutdown(self._socket, how)  # The method of a TLS socket would also turn TLS off.

    def _wait(self, event: int, timeout_s: float | None) -> bool:
        with _Selector() as selector:
            selector.register(self._descriptor, event)
            return bool(selector.select(timeout_s))
