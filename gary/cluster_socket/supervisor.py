"""Keep this host's cluster sockets served: start or adopt a server process for each, and send it the listing.

A container mounts the socket's inode, so the socket must stay open for as long as the container runs. The agent and the
server both hold it, and either may restart. The methods block, so the agent calls them in a thread.
"""

from __future__ import annotations

import hashlib
import json
import logging
import os
import pickle
import shutil
import socket
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from functools import cache
from pathlib import Path
from typing import Any, Final

from gary import __version__
from gary.cluster_socket.base import Listing

SOCKET_NAME: Final = "docker.sock"
_CONTROL_NAME: Final = "control.sock"
_LOG_NAME: Final = "stderr"
_LENGTH_SIZE_BYTES: Final = 4
_TIMEOUT_S: Final = 10.0
_PACKAGE: Final = Path(__file__).absolute().parent
_PROGRAM: Final = (
    "import sys; sys.path.append(sys.argv[1]); from gary.cluster_socket.process import main; main(sys.argv[2])"
)

_log = logging.getLogger(__name__)


class SocketSupervisor:
    """Each socket has a directory in ``root``, named by its key. ``counters`` sums those of the servers."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self._servers: dict[str, _Server] = {}
        self.counters: Counter[str] = Counter()

    def serve(self, listings: Mapping[str, Listing | None]) -> dict[str, str | OSError]:
        """Serve exactly the sockets in ``listings``, and return the identity of each, or its error.

        An identity changes if the socket had to be created again. Without a listing, a server keeps its last one.
        """
        found: dict[str, str | OSError] = {}
        for key, listing in listings.items():
            server = self._servers.setdefault(key, _Server(self._root / key, self.counters))
            try:
                found[key] = server.serve(listing)
            except OSError as error:
                found[key] = error
        for key in {*self._servers, *(path.name for path in self._root.glob("*"))} - listings.keys():
            try:
                self._servers.pop(key, _Server(self._root / key, self.counters)).remove()
            except OSError as error:
                _log.warning("cannot remove an unused cluster socket: %s", error)
        return found


class _Server:
    def __init__(self, directory: Path, counters: Counter[str]) -> None:
        self._directory = directory
        self._counters = counters
        self._counted: Counter[str] = Counter()
        self._socket: socket.socket | None = None
        self._sent: Listing | None = None

    def serve(self, listing: Listing | None) -> str:
        if not self._update(listing):
            self._start()
            if not self._update(listing):
                raise OSError(f"its server did not start: {self._take_errors()}")
        status = (self._directory / SOCKET_NAME).stat()
        return f"{status.st_ino}.{status.st_mtime_ns}"

    def remove(self) -> None:
        with suppress(FileNotFoundError, ConnectionError), self._connected() as (connection, _):  # It is not running.
            connection.sendall(bytes(_LENGTH_SIZE_BYTES))
        self._hold(None)
        if self._directory.exists():
            shutil.rmtree(self._directory)

    def _update(self, listing: Listing | None) -> bool:
        """Send the server ``listing`` unless it has it. Return False if a new server must be started."""
        try:
            with self._connected() as (connection, greeting):
                if greeting["build"] != _build():
                    if listing is not None:  # Until then, the old server's listing is better than none.
                        connection.sendall(bytes(_LENGTH_SIZE_BYTES))
                    return listing is None
                counted = Counter[str](greeting["counters"])
                self._counters.update(counted - self._counted)
                self._counted = counted
                if listing is not None and (listing != self._sent or not greeting["has_listing"]):
                    frame = pickle.dumps(listing)
                    connection.sendall(len(frame).to_bytes(_LENGTH_SIZE_BYTES) + frame)
                    if not connection.recv(1):
                        return False
                    self._sent = listing
                return True
        except (FileNotFoundError, ConnectionError):
            return False

    @contextmanager
    def _connected(self) -> Iterator[tuple[socket.socket, dict[str, Any]]]:
        with socket.socket(socket.AF_UNIX) as connection:
            connection.settimeout(_TIMEOUT_S)
            with self._short_path(_CONTROL_NAME) as path:
                connection.connect(path)
            greeting, descriptors, _, _ = socket.recv_fds(connection, 4096, 1)
            if not descriptors:
                raise ConnectionResetError
            os.set_inheritable(descriptors[0], False)
            self._hold(socket.socket(fileno=descriptors[0]))
            yield connection, json.loads(greeting)

    def _start(self) -> None:
        """Start a server in a new session, so that signals for the agent do not reach it."""
        if errors := self._take_errors():
            _log.warning("restarting the server of a cluster socket, which reported: %s", errors)
        self._directory.parent.mkdir(0o700, exist_ok=True)
        self._directory.mkdir(0o700, exist_ok=True)
        if self._socket is None or not (self._directory / SOCKET_NAME).is_socket():
            self._hold(self._listen(SOCKET_NAME))
            (self._directory / SOCKET_NAME).chmod(0o666)  # A proxy may run as any user. The directory is private.
        assert self._socket is not None
        command = [
            "setsid",
            "--fork",
            sys.executable,
            "-I",
            "-S",
            "-B",
            "-c",
            _PROGRAM,
            str(_PACKAGE.parents[1]),
            _build(),
        ]
        with self._listen(_CONTROL_NAME) as control, (self._directory / _LOG_NAME).open("ab") as log:
            subprocess.run(
                command,
                stdin=self._socket.fileno(),
                stdout=control.fileno(),
                stderr=log,
                cwd=self._directory,
                check=False,
            )

    def _listen(self, name: str) -> socket.socket:
        path = self._directory / name
        if path.is_dir():  # An engine creates the source of a bind mount if it is missing.
            path.rmdir()
        path.unlink(missing_ok=True)
        with ExitStack() as on_error, self._short_path(name) as short:
            listener = on_error.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK))
            listener.bind(short)
            listener.listen(socket.SOMAXCONN)
            on_error.pop_all()
        return listener

    @contextmanager
    def _short_path(self, name: str) -> Iterator[str]:
        """Yield a path to ``name`` that fits into a socket address, however long the state directory's is."""
        directory = os.open(self._directory, os.O_PATH)
        try:
            yield f"/proc/self/fd/{directory}/{name}"
        finally:
            os.close(directory)

    def _hold(self, listener: socket.socket | None) -> None:
        if self._socket is not None:
            self._socket.close()
        self._socket = listener

    def _take_errors(self) -> str:
        """Return the last line that servers have written to stderr, and clear their output."""
        path = self._directory / _LOG_NAME
        if not path.exists():
            return ""
        written = path.read_text(errors="replace")
        path.write_text("")
        return written.strip().rpartition("\n")[2]


@cache
def _build() -> str:
    """Return the server's build id: a hash of its source code, its installation path and the versions that it runs."""
    sources = [path.read_bytes() for path in sorted(_PACKAGE.glob("*.py"))]
    return hashlib.sha256(repr((sys.version, __version__, _PACKAGE, sources)).encode()).hexdigest()[:16]
