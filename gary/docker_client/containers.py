"""The engine's API for one container: run commands in it, attach to it, and copy files."""

from __future__ import annotations

import base64
import contextlib
import json
import socket
import time
from collections.abc import Callable, Iterable, Iterator
from datetime import datetime
from functools import cached_property
from itertools import groupby
from operator import itemgetter
from typing import Final
from urllib.parse import urlencode

from gary.docker_client.api_versions import negotiate
from gary.docker_client.client import CHUNK_BYTES, REQUEST_S_MAX, EngineApi, EngineError, Json, engine_errors
from gary.docker_client.duplex_socket import DuplexSocket
from gary.docker_client.frames import STDOUT, Frames

DETACH_KEYS: Final = "ctrl-^,ctrl-_,ctrl-],ctrl-^,ctrl-_,ctrl-]"
"""Keys that nobody types. Docker cannot turn detaching off, and with its default it would hold back each Ctrl-P."""
_POLL_S_MAX: Final = 0.1


class Attachment:
    """The standard streams of a process. Without a terminal, the engine puts a header before each piece of output."""

    def __init__(self, sock: socket.socket, *, is_terminal: bool) -> None:
        self.socket = DuplexSocket(sock)
        self.has_unread_input = False
        """Whether the end of the output has shown that the process left input unread."""
        self._is_terminal = is_terminal
        self._is_local = sock.family == socket.AF_UNIX

    def end_input(self) -> None:
        if not self._is_terminal:  # For a terminal, Docker would end the output too.
            self.socket.shut_down(socket.SHUT_WR)

    def output(self) -> Iterator[tuple[int, bytes]]:
        """Yield ``STDOUT`` or ``STDERR`` with each piece of output. Pieces that arrive together are joined."""
        buffer, frames = memoryview(bytearray(CHUNK_BYTES)), Frames()
        while received := buffer[: self._receive_into(buffer)]:
            pieces = [(STDOUT, received)] if self._is_terminal else frames.feed(received)
            for stream, group in groupby(pieces, itemgetter(0)):
                yield stream, b"".join(piece for _, piece in group)
        if frames.is_in_frame:
            raise EngineError("the container engine closed the connection in the middle of the output")

    @engine_errors()
    def _receive_into(self, buffer: memoryview) -> int:
        try:
            return self.socket.receive_into(buffer)
        except ConnectionResetError:
            if not self._is_local:
                raise
            self.has_unread_input = True
            return 0  # A Unix socket delivers all output before it reports the reset.


class ContainerApi(EngineApi):
    """A client for the container with the ID ``container``. Methods raise ``EngineError``."""

    def __init__(self, url: str, container: str) -> None:
        super().__init__(url)
        self.container = container
        self._path = f"/containers/{container}"

    @engine_errors()
    def _api_version(self) -> str:
        return self._current_version or super()._api_version()

    @cached_property
    def _current_version(self) -> str:
        """The engine's newest API version if that is tested. ``/version`` is slow: it starts several programs."""
        with self.stream("GET", "/_ping") as answer:
            newest = answer.header("Api-Version")
        return newest if newest and negotiate({"ApiVersion": newest}) == newest else ""

    @engine_errors()
    def inspect(self) -> Json:
        return dict(self.query("GET", f"{self._path}/json"))

    @engine_errors()
    def is_rootless(self) -> bool:
        return "name=rootless" in (self._cached_get("/info").get("SecurityOptions") or ())

    def wait_until_stopped(self) -> None:
        if not self.send("POST", f"{self._path}/wait", timeout_s=None):
            raise EngineError("the container engine closed the connection; check that it is running")

    # The container's own process

    @contextlib.contextmanager
    def attach(self, *, has_input: bool, is_terminal: bool) -> Iterator[Attachment]:
        query = urlencode({"stream": 1, "stdin": int(has_input), "stdout": 1, "stderr": 1, "detachKeys": DETACH_KEYS})
        with self.upgrade(f"{self._path}/attach?{query}", None) as sock:
            yield Attachment(sock, is_terminal=is_terminal)

    def resize(self, rows: int, columns: int) -> None:
        self.send("POST", f"{self._path}/resize?h={rows}&w={columns}")

    def kill(self, signal: str) -> None:
        self.send("POST", f"{self._path}/kill?signal={signal}")

    def events(self, inspected: Json) -> Iterator[tuple[str, Json]]:
        """Yield the action and attributes of each event since the inspected container was created, and of new ones."""
        with engine_errors():
            since = int(datetime.fromisoformat(inspected["Created"]).timestamp())
        query = urlencode({"since": since, "filters": json.dumps({"container": [self.container]})})
        with self.stream("GET", f"/events?{query}", timeout_s=None) as answer:
            while line := answer.read_line():
                with engine_errors():
                    event = json.loads(line)
                    found = str(event["Action"]), dict(event["Actor"]["Attributes"])
                yield found

    # Files

    @engine_errors()
    def stat(self, path: str) -> Json | None:
        """Return the engine's description of ``path``, or None if it does not exist. A final link is not followed."""
        try:
            with self.stream("HEAD", self._archive(path)) as answer:
                encoded = answer.header("X-Docker-Container-Path-Stat")
        except EngineError as error:
            if error.status != 404:
                raise
            return None
        return dict(json.loads(base64.urlsafe_b64decode(encoded)))  # Docker's and Podman's alphabets are both accepted.

    def read_archive(self, path: str) -> Iterator[bytes]:
        with self.stream("GET", self._archive(path), timeout_s=None) as answer:
            while data := answer.read():
                yield data

    def extract_archive(self, directory: str, archive: Iterable[bytes]) -> None:
        """Extract a tar archive. The files get the owners that it names, not the container's user."""
        flags = "&noOverwriteDirNonDir=true&copyUIDGID=false"
        self.send("PUT", self._archive(directory) + flags, archive, timeout_s=None)

    def _archive(self, path: str) -> str:
        return f"{self._path}/archive?{urlencode({'path': path}, errors='surrogateescape')}"


class Exec:
    """A command in a container, as ``docker exec`` runs it: for ``gary exec``, hooks, and the dumps of backups.

    ``options`` is the body of the engine's ``exec`` request. The constructor creates the command without starting it.
    It and all methods raise ``EngineError``.
    """

    def __init__(self, engine: ContainerApi, options: Json, timeout_s: float = REQUEST_S_MAX) -> None:
        self._engine = engine
        self._is_terminal = bool(options.get("Tty"))
        self._timeout_s = timeout_s
        target, body = f"/containers/{engine.container}/exec", {**options, "DetachKeys": DETACH_KEYS}
        with engine_errors():
            self._path = f"/exec/{engine.query('POST', target, body, timeout_s)['Id']}"

    def start_detached(self) -> None:
        self._engine.send("POST", f"{self._path}/start", {"Detach": True, "Tty": self._is_terminal}, self._timeout_s)

    @contextlib.contextmanager
    def start(self) -> Iterator[Attachment]:
        with self._engine.upgrade(f"{self._path}/start", {"Detach": False, "Tty": self._is_terminal}) as sock:
            yield Attachment(sock, is_terminal=self._is_terminal)

    @engine_errors()
    def inspect(self) -> Json:
        return dict(self._engine.query("GET", f"{self._path}/json", timeout_s=self._timeout_s))

    def resize(self, rows: int, columns: int) -> None:
        self._engine.send("POST", f"{self._path}/resize?h={rows}&w={columns}")

    def exit_code(self, wait_s: float, check: Callable[[], None] = lambda: None) -> int | None:
        """Poll for the exit code, or return None after ``wait_s``. ``check`` can end the wait by raising."""
        deadline, pause_s = time.monotonic() + wait_s, 0.002
        while time.monotonic() < deadline:
            check()
            state = self.inspect()
            if not state.get("Running") and type(code := state.get("ExitCode")) is int:
                return code
            time.sleep(pause_s := min(_POLL_S_MAX, 2 * pause_s))
        return None
