"""Reach a socket on a host whose SSH server runs commands but does not forward it, such as Tailscale SSH."""

from __future__ import annotations

import contextlib
import os
import shlex
import socket
import subprocess
import threading
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final

_BEGIN: Final = "gary-relay-begins"
"""Precedes the socket's data, because the user's shell may print something when it starts."""
_CHUNK_BYTES: Final = 65536
_ON_THE_HOST: Final = "; ".join(
    (
        "import os, socket, sys, threading",
        "agent, output = socket.socket(socket.AF_UNIX), sys.stdout.buffer",
        "agent.connect(sys.argv[1])",
        f'print("{_BEGIN}", flush=True)',
        f"send = lambda: any(map(agent.sendall, iter(lambda: os.read(0, {_CHUNK_BYTES}), bytes())))",
        "threading.Thread(target=lambda: send() or agent.shutdown(socket.SHUT_WR), daemon=True).start()",
        f"any(output.write(data) and output.flush() for data in iter(lambda: agent.recv({_CHUNK_BYTES}), bytes()))",
    )
)
"""Copies between its streams and a socket. It is one line, because not every login shell can quote a newline."""


class StdioRelay:
    """Listens at ``local``, and calls ``start`` with a command line for each connection. Call ``close`` after use."""

    def __init__(self, local: Path, remote: str, start: Callable[[str], subprocess.Popen[bytes]]) -> None:
        self._local = local
        self._start = partial(start, shlex.join(("python3", "-IS", "-c", _ON_THE_HOST, remote)))
        self._is_closed = False
        self._listener = socket.socket(socket.AF_UNIX)
        self._listener.bind(str(local))
        self._listener.listen()
        self._accepting = threading.Thread(target=self._accept, daemon=True)
        self._accepting.start()

    def close(self) -> None:
        """Stop listening. Open connections end with the login."""
        self._is_closed = True
        with self._listener, socket.socket(socket.AF_UNIX) as waking:  # Only Linux can interrupt accept otherwise.
            waking.connect(str(self._local))
            self._accepting.join()

    def _accept(self) -> None:
        while True:
            client, _ = self._listener.accept()
            if self._is_closed:
                client.close()
                return
            threading.Thread(target=self._serve, args=(client,), daemon=True).start()

    def _serve(self, client: socket.socket) -> None:
        """Any error closes the connection, which the client reports as it would for a forwarded socket."""
        with client, contextlib.suppress(OSError), self._start() as ssh:
            assert ssh.stdout is not None
            sending = threading.Thread(target=_send, args=(client, ssh), daemon=True)
            sending.start()
            with contextlib.suppress(OSError):
                line = b""
                while not line.endswith(f"{_BEGIN}\n".encode()) and (byte := os.read(ssh.stdout.fileno(), 1)):
                    line = line[-len(_BEGIN) :] + byte
                while data := os.read(ssh.stdout.fileno(), _CHUNK_BYTES):
                    client.sendall(data)
            ssh.terminate()
            client.shutdown(socket.SHUT_RDWR)
            sending.join()


def _send(client: socket.socket, ssh: subprocess.Popen[bytes]) -> None:
    assert ssh.stdin is not None
    with contextlib.suppress(OSError, ValueError), ssh.stdin:
        while data := client.recv(_CHUNK_BYTES):
            ssh.stdin.write(data)
            ssh.stdin.flush()
