"""Runs the CLI against a test host's agent with pipes or a terminal, for the tests of streams to containers."""

from __future__ import annotations

import contextlib
import fcntl
import os
import select
import socket
import socketserver
import struct
import subprocess
import termios
import threading
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from gary.cli.access import key_file
from tests.engines.hosts import Host
from tests.engines.releases import PRESENT

TIMEOUT_S = 30.0


@dataclass(frozen=True)
class User:
    """A user of the agent on ``host``. The CLI is a child of this process, so that a test can signal it."""

    host: Host
    key_file: Path
    socket_path: Path | None = None

    @property
    def environment(self) -> dict[str, str]:
        return {
            **os.environ,
            "GARY_SOCKET": str(self.socket_path or self.host.agent.socket),
            key_file.VARIABLE: str(self.key_file),
        }

    def run(self, *command: str | Path, stdin: bytes = b"") -> subprocess.CompletedProcess[bytes]:
        words = PRESENT.command(*map(str, command))
        return subprocess.run(words, input=stdin, env=self.environment, capture_output=True, timeout=120, check=False)

    def output(self, *command: str | Path, stdin: bytes = b"") -> bytes:
        done = self.run(*command, stdin=stdin)
        assert done.returncode == 0, done.stderr.decode()
        return done.stdout

    @contextlib.contextmanager
    def start(self, *command: str, **options: Any) -> Iterator[subprocess.Popen[bytes]]:
        pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
        options = {**pipes, "bufsize": 0, **options}
        with subprocess.Popen(PRESENT.command(*command), env=self.environment, **options) as process:
            try:
                yield process
            finally:
                process.kill()


def read_until(descriptor: int, wanted: bytes) -> bytes:
    """Read until ``wanted`` has arrived, and return everything that was read."""
    data, deadline = b"", time.monotonic() + TIMEOUT_S
    while wanted not in data:
        assert select.select([descriptor], [], [], max(0, deadline - time.monotonic()))[0], f"no {wanted!r} in {data!r}"
        more = os.read(descriptor, 65536)
        assert more, f"no {wanted!r} in {data!r}"
        data += more
    return data


@contextlib.contextmanager
def recording(agent: Path, path: Path) -> Iterator[bytearray]:
    """Forward the Unix socket ``path`` to ``agent``, and yield every byte that the agent gets or sends through it."""
    seen = bytearray()

    class Handler(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            with socket.socket(socket.AF_UNIX) as other, contextlib.suppress(ConnectionError):
                other.connect(str(agent))
                while True:
                    for sock in select.select([self.request, other], [], [])[0]:
                        if not (data := sock.recv(65536)):
                            return
                        seen.extend(data)
                        (self.request if sock is other else other).sendall(data)

    with socketserver.ThreadingUnixStreamServer(str(path), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.05,)).start()
        try:
            yield seen
        finally:
            server.shutdown()


class Terminal:
    """A pseudo-terminal. ``options`` make it the controlling terminal of a new process."""

    def __init__(self, rows: int, columns: int) -> None:
        self._outer, self._inner = os.openpty()
        self.resize(rows, columns)
        self.options = {
            **dict.fromkeys(("stdin", "stdout", "stderr"), self._inner),
            "start_new_session": True,
            "preexec_fn": lambda: fcntl.ioctl(0, termios.TIOCSCTTY, 0),
        }

    def resize(self, rows: int, columns: int) -> None:
        fcntl.ioctl(self._outer, termios.TIOCSWINSZ, struct.pack("4H", rows, columns, 0, 0))

    def type(self, keys: bytes) -> None:
        os.write(self._outer, keys)

    def expect(self, wanted: bytes) -> None:
        read_until(self._outer, wanted)

    def mode(self) -> list[Any]:
        return termios.tcgetattr(self._inner)

    def close(self) -> None:
        os.close(self._outer)
        os.close(self._inner)
