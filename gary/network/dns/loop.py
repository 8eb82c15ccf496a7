"""A small event loop for generators, and socket operations for it. Importing ``asyncio`` would cost 6 MB.

A task yields the file descriptors that it waits for and a deadline. It resumes with a descriptor that is ready, or with
None after the deadline. Steps are simpler: they wait for one descriptor at a time, and their caller sets the deadline.
"""

from __future__ import annotations

import select
import socket
from collections.abc import Generator, Mapping
from time import monotonic

READ, WRITE = select.EPOLLIN, select.EPOLLOUT
NEVER = float("inf")
_TICK_S = 0.02
"""Deadlines are checked at most this often, because each check looks at all tasks."""
_CHUNK_SIZE_BYTES = 65536

Wait = tuple[Mapping[int, int], float]
Task = Generator[Wait, int | None, None]
Step = tuple[int, int]


class Loop:
    """A minimal epoll event loop that runs generators as tasks. Only one task at a time may wait for a descriptor."""

    def __init__(self) -> None:
        self._epoll = select.epoll()
        self._waits: dict[Task, Wait] = {}
        self._waiting_for: dict[int, Task] = {}
        self._check_at = NEVER

    def start(self, task: Task) -> None:
        """Start a task and run it until it first waits."""
        self._resume(task, None)

    def cancel(self, task: Task) -> None:
        """Cancel a task. Does nothing if it has already finished."""
        self._forget(task)
        task.close()

    def run(self) -> None:
        """Run the event loop until all tasks have finished."""
        while self._waits:
            timeout_s = None if self._check_at == NEVER else max(0.0, self._check_at - monotonic())
            for descriptor, _ in self._epoll.poll(timeout_s):
                if descriptor in self._waiting_for:
                    self._resume(self._waiting_for[descriptor], descriptor)
            if monotonic() >= self._check_at:
                self._check_deadlines()
        self._epoll.close()

    def _check_deadlines(self) -> None:
        now = monotonic()
        for task in [task for task, (_, deadline) in self._waits.items() if deadline <= now]:
            self._resume(task, None)
        self._check_at = max(now + _TICK_S, min((deadline for _, deadline in self._waits.values()), default=NEVER))

    def _resume(self, task: Task, ready: int | None) -> None:
        self._forget(task)
        try:
            events, deadline = self._waits[task] = task.send(ready)
        except StopIteration:
            return
        for descriptor, event in events.items():
            self._epoll.register(descriptor, event)
            self._waiting_for[descriptor] = task
        self._check_at = min(self._check_at, deadline)

    def _forget(self, task: Task) -> None:
        events, _ = self._waits.pop(task, ({}, NEVER))
        for descriptor in events:
            self._epoll.unregister(descriptor)
            del self._waiting_for[descriptor]


def within(timeout_s: float, steps: Generator[Step, None, bytes]) -> Generator[Wait, int | None, bytes]:
    """Run a socket operation (``steps``) within a task and return its result. Raises ``TimeoutError`` on timeout."""
    deadline = monotonic() + timeout_s
    while True:
        try:
            descriptor, event = next(steps)
        except StopIteration as done:
            return bytes(done.value)
        if (yield {descriptor: event}, deadline) is None:
            raise TimeoutError


def receive(connection: socket.socket, size_bytes: int, kept_bytes_max: int) -> Generator[Step, None, bytes]:
    """Read ``size_bytes`` and return the first ``kept_bytes_max`` of them. Raises ``OSError``."""
    kept = bytearray()
    while size_bytes:
        yield connection.fileno(), READ
        try:
            chunk = connection.recv(min(size_bytes, _CHUNK_SIZE_BYTES))
        except BlockingIOError:
            continue
        if not chunk:
            raise ConnectionResetError("the peer closed the connection")
        size_bytes -= len(chunk)
        kept += chunk[: kept_bytes_max - len(kept)]
    return bytes(kept)


def receive_message(connection: socket.socket, kept_bytes_max: int) -> Generator[Step, None, bytes]:
    """Read one DNS message from a TCP connection. Raises ``OSError``."""
    size_bytes = int.from_bytes((yield from receive(connection, 2, 2)))
    return (yield from receive(connection, size_bytes, kept_bytes_max))


def send_message(connection: socket.socket, message: bytes) -> Generator[Step, None, bytes]:
    """Write one DNS message to a TCP connection, and return it. Raises ``OSError``."""
    rest = len(message).to_bytes(2) + message
    while rest:
        yield connection.fileno(), WRITE
        try:
            rest = rest[connection.send(rest) :]
        except BlockingIOError:
            continue
    return message
