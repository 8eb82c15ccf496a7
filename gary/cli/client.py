"""HTTP over the agent's unix socket, with the standard library only: a command must start fast."""

from __future__ import annotations

import contextlib
import http.client
import json
import os
import re
import shlex
import socket
import stat
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeVar
from urllib.parse import quote, urlencode

from gary.api.routes import ROUTES
from gary.cli.exits import AgentUnreachable
from gary.cli.key_file import load_key
from gary.config import SHARED_SOCKET, SOCKET_NAME
from gary.core.client.operator import Operator
from gary.errors import CommandError, ErrorCode, error_in

if TYPE_CHECKING:
    from gary.core.client.local_artifacts import LocalArtifacts

ANSWER_TIMEOUT_S = 120.0

SUMMARIES_AT_ONCE = 8

Answer = Mapping[str, Any]
"""What an agent answers. An agent of another version may leave fields out."""
T = TypeVar("T")
R = TypeVar("R")


class Client:
    """Commands the agent at ``socket_path``, and other nodes by way of it, with the operator's key in ``key_file``.

    Every method raises ``CommandError``, ``AgentUnreachable`` or ``UnusableKey``. ``patience_s``: how long the agent
    may be silent, if not as long as an operation may take.
    """

    def __init__(self, socket_path: Path, key_file: Path, patience_s: float | None = None) -> None:
        self._patience_s = patience_s
        self.socket_path = socket_path
        self._operator = Operator(lambda: load_key(key_file), os.urandom, time.time, self._ask, _at_once)

    def call(self, operation: str, **arguments: Any) -> Answer:
        """The answer to an operation. If there are several items, it is the last one."""
        answer: Answer = {}
        for item in self.stream(operation, **arguments):
            answer = item
        return answer

    def stream(self, operation: str, **arguments: Any) -> Iterator[Answer]:
        """The items of an answer as they come. An error among them is raised.

        If the operation is about a deployment, a node that holds it answers.
        """
        return (dict(item) for item in self._operator.command(operation, arguments))

    def deploy(self, arguments: Mapping[str, Any], cargo: LocalArtifacts) -> Answer:
        """The answer to ``deploy``, before which the images are resolved, and sent if need be."""
        return self._operator.deploy(arguments, cargo)

    def credential(self, app: str) -> str:
        """What somebody needs to grant this operator that deployment."""
        return self._operator.credential(app)

    def _ask(self, operation: str, arguments: Mapping[str, Any]) -> Iterator[Answer]:
        """What this host's own agent answers."""
        (route,) = (route for route in ROUTES if route.op == operation)
        url = re.sub(r"\{(\w+)\}", lambda match: quote(str(arguments[match[1]]), safe=""), route.path)
        asked = {field.name: arguments.get(field.name) for field in route.query}
        if said := {name: value for name, value in asked.items() if value is not None and value is not False}:
            url += "?" + urlencode({name: "1" if value is True else value for name, value in said.items()})
        given = {field.name: arguments[field.name] for field in route.body if arguments.get(field.name) is not None}
        content = json.dumps(given).encode() if route.body else None
        timeout_s = self._patience_s or (None if route.streams else ANSWER_TIMEOUT_S)
        with self._request(route.method, url, content, timeout_s) as response:
            if route.streams:
                yield from (_checked(_decoded(line)) for line in _lines(response))
            else:
                yield _checked(_decoded(response.read()))

    @contextlib.contextmanager
    def _request(
        self, method: str, url: str, content: bytes | None, timeout_s: float | None
    ) -> Iterator[http.client.HTTPResponse]:
        connection = UnixConnection(self.socket_path, timeout_s)
        try:
            connection.connect()
        except OSError as error:
            raise _unreachable(self.socket_path, error) from error
        try:
            connection.request(method, url, content, {"Content-Type": "application/json"} if content else {})
            with connection.getresponse() as response:  # The connection is the response's, since it is the only one.
                if response.status >= 400:
                    _checked(_decoded(response.read()))
                    raise CommandError(ErrorCode.INTERNAL, f"the agent answered with status {response.status}")
                yield response
        except TimeoutError as error:
            message = f"the agent did not answer within {timeout_s:g} s"
            raise CommandError(ErrorCode.TIMEOUT, message, "its log says what it is waiting for") from error
        except (ConnectionResetError, http.client.HTTPException) as error:
            message = f"the agent at {self.socket_path} went away before its answer had ended"
            raise AgentUnreachable(message, "its log says why; ask again once it runs") from error
        finally:
            connection.close()


def brief_status(agent: Client, app: str) -> Answer:
    """The status without most of the slots that nobody keeps, of which there may be thousands."""
    try:
        return agent.call("status", app=app, brief=True)
    except CommandError as error:
        if error.code is not ErrorCode.BAD_REQUEST:
            raise
    return agent.call("status", app=app)  # An agent of Gary 0.1 does not know ``brief``.


def _at_once(function: Callable[[T], R], values: Sequence[T]) -> Iterable[R]:
    """``map`` on several threads."""
    if not values:
        return ()
    with ThreadPoolExecutor(SUMMARIES_AT_ONCE) as pool:
        return list(pool.map(function, values))


class UnixConnection(http.client.HTTPConnection):
    """A connection to the unix socket at ``path``."""

    def __init__(self, path: Path, timeout_s: float | None) -> None:
        super().__init__("localhost", timeout=timeout_s)
        self._path = path

    def connect(self) -> None:
        self.sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        self.sock.settimeout(self.timeout)
        try:
            self.sock.connect(str(self._path))
        except OSError:
            self.sock.close()
            raise


def _unreachable(path: Path, error: OSError) -> AgentUnreachable:
    start = "start the agent that has this path as its setting socket, or name another socket with --socket"
    if path.name == SOCKET_NAME:  # Any other name is not that of a socket in a state directory.
        directory = shlex.quote(str(path.absolute().parent))
        start = f"start one with: gary agent --state-dir {directory}  (or say where it is with --socket)"
    if path == SHARED_SOCKET:
        start = "if it is a service of this host: sudo systemctl start gary"
    elif os.access(SHARED_SOCKET, os.F_OK):
        start = f"this host has another: gary --socket {SHARED_SOCKET}; or {start}"
    if isinstance(error, FileNotFoundError):
        return AgentUnreachable(f"no agent runs here: there is no socket {path}", start)
    if isinstance(error, ConnectionRefusedError):
        return AgentUnreachable(f"no agent runs here: nobody answers at {path}", start)
    if isinstance(error, PermissionError):
        return _closed(path)
    return AgentUnreachable(f"the agent's socket {path} cannot be used: {error}", start)


def _closed(path: Path) -> AgentUnreachable:
    """Whose agent it is, and how to be let in. If the socket cannot be seen, the directory that hides it tells."""
    seen = next(place for place in (path, *path.absolute().parents) if os.access(place, os.F_OK))
    facts = seen.stat()
    try:
        owner, group = seen.owner(), seen.group()
    except KeyError:
        owner, group = f"user {facts.st_uid}", str(facts.st_gid)
    way = "have the agent let you in with its settings socket and socket_group"
    if facts.st_gid and facts.st_mode & (stat.S_IWGRP if seen == path else stat.S_IXGRP):
        way = f"join its group and log in again: sudo usermod -aG {group} $USER"
    hint = f"use sudo, or {way} (access to the socket gives all rights of the agent, which may be root)"
    return AgentUnreachable(f"you may not use the agent's socket {path}: it belongs to {owner}", hint)


def _lines(response: http.client.HTTPResponse) -> Iterator[bytes]:
    """The lines of an answer as they come. The response's own ``readline`` takes an answer that breaks off for one
    that has ended; ``read1`` raises ``IncompleteRead``.
    """
    rest = b""
    while piece := response.read1():
        *lines, rest = (rest + piece).split(b"\n")
        yield from lines
    if rest:
        yield rest


def _decoded(text: bytes) -> Answer:
    try:
        value = json.loads(text)
    except ValueError as error:
        raise CommandError(ErrorCode.INTERNAL, "the agent's answer is not JSON") from error
    if not isinstance(value, dict):
        raise CommandError(ErrorCode.INTERNAL, "the agent's answer is not a JSON object")
    return value


def _checked(answer: Answer) -> Answer:
    error = error_in(answer)
    if error is not None:
        raise error
    return answer
