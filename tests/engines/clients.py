"""Clients that continuously send requests to a server in the cluster, and record the failures."""

from __future__ import annotations

import contextlib
import http.client
import socket
import threading
import time
from collections.abc import Callable, Iterator

from tests.engines.namespaces import Machine

PAUSE_S = 0.02
ANSWER_TIMEOUT_S = 2.0


class Failure(Exception):
    """The server returned an unexpected response."""


class Client:
    """Repeats a request from a machine's network namespace, pausing ``PAUSE_S`` in between, until it is closed."""

    def __init__(self, machine: Machine, what: str, ask: Callable[[], None]) -> None:
        self._machine = machine
        self._what = what
        self._ask = ask
        self._closed = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)
        self.answered = 0
        self.failures: list[str] = []
        self._thread.start()

    def close(self) -> None:
        self._closed.set()
        self._thread.join()

    def _run(self) -> None:
        self._machine.enter_network()
        begin = time.monotonic()
        while not self._closed.wait(PAUSE_S):
            try:
                self._ask()
                self.answered += 1
            except (OSError, http.client.HTTPException, Failure) as error:
                self.failures.append(f"{self._what}, {time.monotonic() - begin:.1f} s: {type(error).__name__} {error}")


def web_page(host: str, port: int, expected: bytes) -> Callable[[], None]:
    """Return a function that fetches ``/`` on a new connection and checks the page."""

    def ask() -> None:
        connection = http.client.HTTPConnection(host, port, timeout=ANSWER_TIMEOUT_S)
        with contextlib.closing(connection):
            connection.request("GET", "/")
            answer = connection.getresponse()
            page = answer.read()
        if answer.status != 200 or page != expected:
            raise Failure(f"{answer.status} {page!r}")

    return ask


class Counting:
    """Increments a counter in Redis and reads it back, to check that no write is lost.

    Like a real application, it reuses one connection and reconnects only after a failure.
    """

    def __init__(self, host: str, port: int) -> None:
        self._address = host, port
        self._connection: socket.socket | None = None
        self.count = 0

    def __call__(self) -> None:
        try:
            written, read = self._command("INCR count"), self._command("GET count")
        except OSError:
            self.close()
            raise
        self.count += 1
        if (written, read) != (f":{self.count}", str(self.count)):
            raise Failure(f"expected the count {self.count}, but INCR returned {written} and GET returned {read}")

    def close(self) -> None:
        if self._connection is not None:
            self._connection.close()
            self._connection = None

    def _command(self, line: str) -> str:
        """Send an inline command and return the last line of the response."""
        if self._connection is None:
            self._connection = socket.create_connection(self._address, ANSWER_TIMEOUT_S)
        self._connection.sendall(f"{line}\r\n".encode())
        answer = b""
        while not answer.endswith(b"\r\n") or (answer.startswith(b"$") and answer.count(b"\r\n") < 2):
            received = self._connection.recv(4096)
            if not received:
                raise ConnectionResetError("the server closed the connection")
            answer += received
        return answer.decode().splitlines()[-1]


@contextlib.contextmanager
def asking(machine: Machine, what: str, ask: Callable[[], None]) -> Iterator[Client]:
    client = Client(machine, what, ask)
    try:
        yield client
    finally:
        client.close()
