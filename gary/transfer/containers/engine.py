"""The engine's API for one container: run commands in it, attach to it, and copy files."""

from __future__ import annotations

import base64
import contextlib
import json
import socket
from collections.abc import Iterable, Iterator, Mapping
from datetime import datetime
from functools import cached_property
from typing import Any, Final
from urllib.parse import urlencode

from gary.transfer.api_versions import negotiate
from gary.transfer.containers.channel import DATA_BYTES_MAX, STDERR, STDOUT
from gary.transfer.containers.duplex_socket import DuplexSocket
from gary.transfer.engine import REQUEST_S_MAX, EngineApi, EngineError, engine_errors

DETACH_KEYS: Final = "ctrl-^,ctrl-_,ctrl-],ctrl-^,ctrl-_,ctrl-]"
"""Keys that nobody types. Docker cannot turn detaching off, and with its default it would hold back each Ctrl-P."""
_HEADER_BYTES: Final = 8

Json = Mapping[str, Any]


class Attachment:
    """The standard streams of a process. Without a terminal, the engine puts a header before each piece of output."""

    def __init__(self, sock: socket.socket, *, is_terminal: bool) -> None:
        self.socket = DuplexSocket(sock)
        self._is_terminal = is_terminal
        self._is_local = sock.family == socket.AF_UNIX

    def end_input(self) -> None:
        if not self._is_terminal:  # For a terminal, Docker would end the output too.
            self.socket.shut_down(socket.SHUT_WR)

    def output(self) -> Iterator[tuple[int, bytearray]]:
        """Yield ``STDOUT`` or ``STDERR`` with each piece of output. Pieces that arrive together are joined."""
        buffer, header = memoryview(bytearray(DATA_BYTES_MAX)), bytearray()
        stream, missing_bytes = STDOUT, 0
        while received := buffer[: self._receive_into(buffer)]:
            if self._is_terminal:
                yield STDOUT, bytearray(received)
                continue
            joined = bytearray()
            while received:
                count = min(len(received), missing_bytes or _HEADER_BYTES - len(header))
                piece, received = received[:count], received[count:]
                if missing_bytes:
                    joined += piece
                    missing_bytes -= count
                    continue
                header += piece
                if len(header) == _HEADER_BYTES:
                    following = STDOUT if header[0] == STDOUT else STDERR
                    if joined and following != stream:
                        yield stream, joined
                        joined = bytearray()
                    stream, missing_bytes, header = following, int.from_bytes(header[4:]), bytearray()
            if joined:
                yield stream, joined
        if missing_bytes or header:
            raise EngineError("the container engine closed the connection in the middle of the output")

    @engine_errors()
    def _receive_into(self, buffer: memoryview) -> int:
        try:
            return self.socket.receive_into(buffer)
        except ConnectionResetError:
            if not self._is_local:
                raise
            return 0  # The process exited without reading all input. A Unix socket delivers the output before this.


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
        with self._request("GET", "/_ping", REQUEST_S_MAX) as answer:
            newest = answer.header("Api-Version")
        return newest if newest and negotiate({"ApiVersion": newest}) == newest else ""

    def inspect(self) -> Json:
        return self._object(f"{self._path}/json")

    @engine_errors()
    def is_rootless(self) -> bool:
        return "name=rootless" in (self._cached_get("/info").get("SecurityOptions") or ())

    def wait_until_stopped(self) -> None:
        with self._request("POST", f"{self._path}/wait", None) as answer:
            if not answer.read_all():
                raise EngineError("the container engine closed the connection; check that it is running")

    # Commands

    @engine_errors()
    def create_exec(self, options: Json) -> str:
        return str(self._object(f"{self._path}/exec", "POST", {**options, "DetachKeys": DETACH_KEYS})["Id"])

    def start_detached(self, id: str, *, is_terminal: bool) -> None:
        self._post(f"/exec/{id}/start", {"Detach": True, "Tty": is_terminal})

    @contextlib.contextmanager
    def start_exec(self, id: str, *, is_terminal: bool) -> Iterator[Attachment]:
        with self._upgrade(f"/exec/{id}/start", {"Detach": False, "Tty": is_terminal}) as sock:
            yield Attachment(sock, is_terminal=is_terminal)

    def inspect_exec(self, id: str) -> Json:
        return self._object(f"/exec/{id}/json")

    def resize(self, rows: int, columns: int, exec_id: str = "") -> None:
        """Resize the terminal of a command, or else that of the container."""
        self._post(f"{f'/exec/{exec_id}' if exec_id else self._path}/resize?h={rows}&w={columns}")

    # The container's own process

    @contextlib.contextmanager
    def attach(self, *, has_input: bool, is_terminal: bool) -> Iterator[Attachment]:
        query = urlencode({"stream": 1, "stdin": int(has_input), "stdout": 1, "stderr": 1, "detachKeys": DETACH_KEYS})
        with self._upgrade(f"{self._path}/attach?{query}", None) as sock:
            yield Attachment(sock, is_terminal=is_terminal)

    def kill(self, signal: str) -> None:
        self._post(f"{self._path}/kill?signal={signal}")

    def events(self, inspected: Json) -> Iterator[tuple[str, Json]]:
        """Yield the action and attributes of each event since the inspected container was created, and of new ones."""
        with engine_errors():
            since = int(datetime.fromisoformat(inspected["Created"]).timestamp())
        query = urlencode({"since": since, "filters": json.dumps({"container": [self.container]})})
        with self._request("GET", f"/events?{query}", None) as answer:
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
            with self._request("HEAD", self._archive(path), REQUEST_S_MAX) as answer:
                encoded = answer.header("X-Docker-Container-Path-Stat")
        except EngineError as error:
            if error.status != 404:
                raise
            return None
        return dict(json.loads(base64.urlsafe_b64decode(encoded)))  # Docker's and Podman's alphabets are both accepted.

    def read_archive(self, path: str) -> Iterator[bytes]:
        with self._request("GET", self._archive(path), None) as answer:
            while data := answer.read(DATA_BYTES_MAX):
                yield data

    def extract_archive(self, directory: str, archive: Iterable[bytes]) -> None:
        """Extract a tar archive. The files get the owners that it names, not the container's user."""
        flags = "&noOverwriteDirNonDir=true&copyUIDGID=false"
        with self._request("PUT", self._archive(directory) + flags, None, archive) as answer:
            answer.read_all()

    def _archive(self, path: str) -> str:
        return f"{self._path}/archive?{urlencode({'path': path}, errors='surrogateescape')}"

    @engine_errors()
    def _object(self, target: str, method: str = "GET", body: Json | None = None) -> Json:
        with self._request(method, target, REQUEST_S_MAX, body) as answer:
            return dict(json.loads(answer.read_all()))

    def _post(self, target: str, body: Json | None = None) -> None:
        with self._request("POST", target, REQUEST_S_MAX, body) as answer:
            answer.read_all()
