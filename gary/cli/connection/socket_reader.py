"""Read from a socket in a way that Ctrl-C always interrupts.

Python handles a signal between two instructions. One that arrives just before a blocking call, or in another thread,
waits until that call returns, which may be never for a stream. So this reader blocks only briefly at a time.
"""

from __future__ import annotations

import io
import math
import socket
import time
from typing import Any, Final

_BLOCK_S_MAX: Final = 1.0


class SocketReader(io.RawIOBase):
    """Takes over a connected socket. A read raises ``TimeoutError`` after the timeout that the socket had."""

    def __init__(self, connection: socket.socket) -> None:
        self._socket = connection
        self._timeout_s = connection.gettimeout() or math.inf
        connection.settimeout(min(self._timeout_s, _BLOCK_S_MAX))

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        deadline = time.monotonic() + self._timeout_s
        while True:
            try:
                return self._socket.recv_into(buffer)
            except TimeoutError:
                if time.monotonic() >= deadline:
                    raise

    def close(self) -> None:
        super().close()
        self._socket.close()
