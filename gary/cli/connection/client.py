"""The CLI's HTTP client for the agent's Unix socket, with its timeout and connection errors.

It uses only the standard library, so that commands start fast.
"""

from __future__ import annotations

import contextlib
import io
import json
import os
import re
import socket
import stat
import time
from collections import deque
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping, Sequence
from itertools import chain
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeVar
from urllib.parse import quote, urlencode

from gary import __version__
from gary.cli.access.key_file import load_key
from gary.cli.connection.http_response import HttpResponse
from gary.cli.connection.socket_reader import SocketReader
from gary.cli.exit_codes import AgentUnreachable, BadInput
from gary.core.client.local_agent import reply_in
from gary.core.client.operator import Operator
from gary.model.errors import CommandError, ErrorCode, error_in
from gary.protocol import operations as ops
from gary.protocol.operations import OPERATIONS, Operation, Trait
from gary.system.default_paths import SHARED_SOCKET, SOCKET_NAME
from gary.text.printable import is_utf8
from gary.text.shell_commands import shell_command

if TYPE_CHECKING:
    from gary.core.client.local_artifacts import LocalArtifacts
    from gary.protocol.replies.common import Gap
    from gary.protocol.replies.deploy import DeployReply
    from gary.protocol.replies.status import StatusReply

ANSWER_TIMEOUT_S = 120.0

REQUESTS_AT_ONCE = 8
ITEMS_KEPT = 256
"""How many items of a stream remain for ``check_responses``."""
MISREADINGS = (LookupError, TypeError, AttributeError, ValueError)
"""What code raises if a field of a response is missing or has another type."""
_NOT_JSON = "the agent's response is not valid JSON"

T = TypeVar("T")
R = TypeVar("R")


class Client:
    """A client that sends commands to the local agent at ``socket_path``, and through it to other nodes.

    Commands for other nodes are signed with the operator key in ``key_file``. ``response_timeout_s`` overrides the
    default timeout. Every method may raise ``CommandError``, ``AgentUnreachable``, ``UnusableKey`` or ``BadInput``.
    A stream calls ``before_waiting`` when it has yielded all the items that have arrived.
    """

    def __init__(self, socket_path: Path, key_file: Path, response_timeout_s: float | None = None) -> None:
        self.before_waiting: Callable[[], None] = lambda: None
        self._response_timeout_s = response_timeout_s
        self._socket_path = socket_path
        self._received: dict[tuple[Operation, object], deque[object]] = {}
        self._operator = Operator(
            lambda: load_key(key_file), os.urandom, time.time, self._request_local, parallel_map, time.sleep
        )

    @property
    def socket_path(self) -> Path:
        """A Unix socket on this machine that leads to the agent, for any number of connections."""
        return self._socket_path

    @property
    def address(self) -> str:
        """The agent's address for messages, as the user would write it."""
        return str(self._socket_path)

    @property
    def is_local(self) -> bool:
        """Whether the agent's host is the machine on which this command runs."""
        return True

    @property
    def context(self) -> str:
        """The name of the context that has the agent's host, or an empty string."""
        return ""

    def close(self) -> None:
        """End the connection to the agent's host, if there is one. The next request makes a new one."""

    def require_one_host(self) -> None:
        """Raise ``BadInput`` if the user has not said which host "this node" is."""

    def call(self, operation: Operation[R], **arguments: Any) -> R:
        """Run an API operation and return its response. Of a streamed response, return the last item."""
        return reply_in(operation, chain([{}], self.stream(operation, **arguments)))

    def stream(self, operation: Operation[R, T], **arguments: Any) -> Iterator[R | T | Gap]:
        """Run an API operation and yield the items of its response as they arrive. An error item is raised.

        An operation on a deployment is routed to a node that stores the deployment.
        """
        _check_utf8(arguments)
        return self._all_noted(operation, arguments, self._operator.command(operation, arguments))

    def deploy(self, arguments: Mapping[str, Any], artifacts: LocalArtifacts) -> DeployReply:
        """Resolve images, upload images and files if necessary, deploy the application, and return the response."""
        _check_utf8(arguments)
        return self._noted(ops.DEPLOY, arguments, self._operator.deploy(arguments, artifacts))

    def prepare_run(self, service: str, spec: Mapping[str, Any], artifacts: LocalArtifacts) -> Mapping[str, object]:
        """Upload what a service needs that is not deployed, and return further arguments for the ``run`` operation."""
        _check_utf8(spec)
        return self._operator.prepare_run(service, spec, artifacts)

    def use_backups(self, operation: Operation[R, T], app: str, arguments: Mapping[str, Any]) -> Iterator[R | T | Gap]:
        """Run an operation that reads a repository, and yield the items of its response. ``app`` need not exist."""
        _check_utf8([app, arguments])
        return self._all_noted(operation, arguments, self._operator.use_backups(operation, app, arguments))

    def credential(self, app: str, *, with_shared: bool = False) -> str:
        """Return the credential that another operator passes to ``gary grant`` to give this user access to ``app``."""
        _check_utf8(app)
        return str(self._operator.shared_credential(app)) if with_shared else self._operator.credential(app)

    def check_responses(self) -> None:
        """Raise ``CommandError`` if the last response to any operation does not have its type.

        Commands trust the types, because loading them takes time. Call this after one of the ``MISREADINGS``.
        """
        from gary.protocol.reply_types import read_response
        from gary.spec import SpecError

        for (operation, _), items in list(self._received.items()):
            try:
                for item in list(items):
                    read_response(operation, item)
            except SpecError as error:
                message = f"invalid response from the agent to '{operation.name}': {error}"
                hint = "compare the versions of the CLI and the agents with 'gary version' and 'gary upgrade'"
                raise CommandError(ErrorCode.INTERNAL, message, hint) from error

    def _request_local(self, name: str, arguments: Mapping[str, Any]) -> Iterator[Mapping[str, Any]]:
        """Send an operation to this host's agent over HTTP, and yield the items of the response."""
        operation = OPERATIONS[name]
        url = re.sub(r"\{(\w+)\}", lambda match: quote(str(arguments[match[1]]), safe=""), operation.path)
        parameters = {field.name: arguments.get(field.name) for field in operation.fields_in("query")}
        if query := {name: value for name, value in parameters.items() if value is not None and value is not False}:
            url += "?" + urlencode({name: "1" if value is True else value for name, value in query.items()})
        fields, streams = operation.fields_in("body"), Trait.STREAMS in operation.traits
        body = {field.name: arguments[field.name] for field in fields if arguments.get(field.name) is not None}
        timeout_s = self._response_timeout_s or (None if streams else ANSWER_TIMEOUT_S)
        content, kept = json.dumps(body).encode() if fields else b"", self._kept(operation, arguments)
        with contextlib.closing(self._request(operation, url, content, timeout_s)) as arriving:
            for lines in arriving:
                for item in map(_checked, _all_decoded(lines)):
                    kept.append(item)
                    yield item
                if streams:
                    self.before_waiting()

    def _noted(self, operation: Operation, arguments: Mapping[str, Any], item: T) -> T:
        self._kept(operation, arguments).append(item)
        return item

    def _all_noted(self, operation: Operation, arguments: Mapping[str, Any], items: Iterable[T]) -> Iterator[T]:
        kept = self._kept(operation, arguments)
        for item in items:
            kept.append(item)
            yield item

    def _kept(self, operation: Operation, arguments: Mapping[str, Any]) -> deque[object]:
        count = ITEMS_KEPT if Trait.STREAMS in operation.traits else 1
        return self._received.setdefault((operation, arguments.get("app")), deque(maxlen=count))

    def _request(
        self, operation: Operation, url: str, content: bytes, timeout_s: float | None
    ) -> Generator[list[bytes], None, None]:
        """Yield the JSON texts of the response. Those that arrive together are in one list."""
        headers = {"Content-Type": "application/json"} if content else {}
        with contextlib.closing(UnixConnection(self.socket_path, timeout_s)) as connection:
            try:
                connection.connect()
            except OSError as error:
                raise self._connect_error(error) from error
            try:
                connection.request(operation.method, url, content, headers)
                response = connection.getresponse()
                if response.status >= 400:
                    _checked(decoded(response.read()))
                    raise CommandError(ErrorCode.INTERNAL, f"the agent returned HTTP status {response.status}")
                yield from response.lines() if Trait.STREAMS in operation.traits else [[response.read()]]
            except TimeoutError as error:
                message = f"the agent did not respond within {timeout_s:g} s"
                raise CommandError(ErrorCode.TIMEOUT, message, "check the agent's log") from error
            except ConnectionError as error:
                raise self._closed_error() from error

    def _connect_error(self, error: OSError) -> AgentUnreachable:
        return _unreachable(self._socket_path, error)

    def _closed_error(self) -> AgentUnreachable:
        message = f"the agent at {self.address} closed the connection before its response was complete"
        return AgentUnreachable(message, "check the agent's log, and retry when the agent is running")


def brief_status(agent: Client, app: str) -> StatusReply:
    """Return a deployment's status without most of its unassigned replicas, of which there may be thousands."""
    return agent.call(ops.STATUS, app=app, brief=True)


def _check_utf8(value: object, place: str = "") -> None:
    """Raise ``BadInput`` if ``value`` has text that cannot be sent. The error omits the text, which may be secret."""
    if isinstance(value, str) and not is_utf8(value):
        raise BadInput(f"invalid {place or 'argument'}: expected UTF-8 text")
    if isinstance(value, Mapping):
        for key, item in value.items():
            _check_utf8(key, place)
            _check_utf8(item, f"{place}.{key}" if place else key)
    elif isinstance(value, list | tuple):
        for item in value:
            _check_utf8(item, place)


def parallel_map(function: Callable[[T], R], values: Sequence[T]) -> list[R]:
    """Apply ``function`` to each value in a thread pool, and return the results in order."""
    if len(values) < 2:
        return list(map(function, values))
    from concurrent.futures import ThreadPoolExecutor  # Imported late, because it loads ``logging``.

    with ThreadPoolExecutor(REQUESTS_AT_ONCE) as pool:
        return list(pool.map(function, values))


class UnixConnection:
    """A connection to the Unix socket at ``path``, for one HTTP request. Its methods raise ``OSError``."""

    def __init__(self, path: Path, timeout_s: float | None) -> None:
        self._path = path
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        self._socket.settimeout(timeout_s)
        self._is_connected = False

    def connect(self) -> None:
        self._socket.connect(str(self._path))
        self._is_connected = True

    def request(self, method: str, url: str, body: bytes = b"", headers: Mapping[str, str] | None = None) -> None:
        """Connect if necessary, and send the request. ``url`` must be percent-encoded."""
        if not self._is_connected:
            self.connect()
        fields = {"Host": "localhost", "User-Agent": f"gary/{__version__}", "Connection": "close"}
        fields |= {"Content-Length": str(len(body)), **(headers or {})}
        head = "".join(f"{name}: {value}\r\n" for name, value in fields.items())
        self._socket.sendall(f"{method} {url} HTTP/1.1\r\n{head}\r\n".encode() + body)

    def getresponse(self) -> HttpResponse:
        """Wait for the response. Closing it closes the connection."""
        return HttpResponse(io.BufferedReader(SocketReader(self._socket)))

    def close(self) -> None:
        self._socket.close()


def _unreachable(path: Path, error: OSError) -> AgentUnreachable:
    """Return the error for a failed connection to the agent's socket, with a hint on how to start or find the agent."""
    start = "start the agent whose 'socket' setting is this path, or choose another socket with --socket"
    if path.name == SOCKET_NAME:  # Only a socket with the default name can be in a state directory.
        command = shell_command("gary agent --state-dir {}", path.absolute().parent)
        start = (
            f"start one with: {command}  (or choose a socket with --socket or a host with --host, or run 'gary setup')"
        )
    if path == SHARED_SOCKET:
        start = "if the agent is installed as a systemd service, run: sudo systemctl start gary"
    elif os.access(SHARED_SOCKET, os.F_OK):
        start = f"this host has another agent socket: {shell_command('gary --socket {}', SHARED_SOCKET)}; or {start}"
    if isinstance(error, FileNotFoundError):
        return AgentUnreachable(f"cannot connect to the agent: socket {path} does not exist", start)
    if isinstance(error, ConnectionRefusedError):
        return AgentUnreachable(f"cannot connect to the agent: nothing is listening on {path}", start)
    if isinstance(error, PermissionError):
        return _permission_denied(path)
    return AgentUnreachable(f"cannot connect to the agent at {path}: {error}", start)


def _permission_denied(path: Path) -> AgentUnreachable:
    """Return the error for a socket that the user may not open, with its owner and a hint on how to get access.

    If a directory hides the socket, the owner and group of that directory are used.
    """
    visible = next(place for place in (path, *path.absolute().parents) if os.access(place, os.F_OK))
    info = visible.stat()
    try:
        owner, group = visible.owner(), visible.group()
    except KeyError:
        owner, group = f"user {info.st_uid}", str(info.st_gid)
    fix = "give your user access with the agent settings 'socket' and 'socket_group'"
    if info.st_gid and info.st_mode & (stat.S_IWGRP if visible == path else stat.S_IXGRP):
        fix = f"join the socket's group and log in again: {shell_command('sudo usermod -aG {} $USER', group)}"
    hint = f"use sudo, or {fix} (access to the socket gives all privileges of the agent, which may be root)"
    return AgentUnreachable(
        f"cannot connect to the agent: permission denied for {path}, which belongs to {owner}", hint
    )


def decoded(text: bytes) -> Any:
    """Return the JSON object in ``text``. Its type is that of the operation's reply."""
    return _all_decoded([text])[0]


def _all_decoded(texts: Sequence[bytes]) -> list[Any]:
    try:
        values: list[Any] = json.loads(f"[{b','.join(texts).decode()}]")
    except ValueError as error:
        raise CommandError(ErrorCode.INTERNAL, _NOT_JSON) from error
    if len(values) != len(texts):
        raise CommandError(ErrorCode.INTERNAL, _NOT_JSON)
    if not all(isinstance(value, dict) for value in values):
        raise CommandError(ErrorCode.INTERNAL, "the agent's response is not a JSON object")
    return values


def _checked(answer: Mapping[str, Any]) -> Mapping[str, Any]:
    if "error" in answer and (error := error_in(answer)) is not None:
        raise error
    return answer
