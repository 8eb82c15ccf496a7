"""A socket client that sends arbitrary bytes, for testing the API with invalid HTTP."""

from __future__ import annotations

import contextlib
import json
import socket
from pathlib import Path
from typing import Any

WAIT_S = 10.0


class RawClient:
    """A connection to the API that sends exactly the given bytes."""

    def __init__(self, address: Path | tuple[str, int]) -> None:
        if isinstance(address, Path):
            self._socket = socket.socket(socket.AF_UNIX)
            self._socket.connect(str(address))
        else:
            self._socket = socket.create_connection(address)
        self._socket.settimeout(WAIT_S)

    def send(self, *chunks: bytes) -> RawClient:
        """Send ``chunks``. Errors from a closed connection are ignored, so that the server's response can still be
        read.
        """
        with contextlib.suppress(BrokenPipeError, ConnectionResetError):
            for chunk in chunks:
                self._socket.sendall(chunk)
        return self

    def receive_all(self) -> bytes:
        """Return all bytes received until the server closes the connection."""
        received = b""
        with contextlib.suppress(ConnectionResetError):
            while part := self._socket.recv(65536):
                received += part
        return received

    def answer(self) -> tuple[int, Any]:
        """Read the only response, and return its status and its JSON body."""
        head, _, body = self.receive_all().partition(b"\r\n\r\n")
        return int(head.split()[1]), json.loads(body)

    def is_answered(self, within_s: float) -> bool:
        self._socket.settimeout(within_s)
        try:
            return bool(self._socket.recv(1, socket.MSG_PEEK))
        except TimeoutError:
            return False
        finally:
            self._socket.settimeout(WAIT_S)

    def close(self) -> None:
        self._socket.close()
