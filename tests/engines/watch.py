"""Follows Docker event streams to record, cheaply and with exact times, which containers ran on which host."""

from __future__ import annotations

import contextlib
import http.client
import json
import socket
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from urllib.parse import urlencode

from tests.engines.engines import UnixConnection
from tests.engines.hosts import Host

Running = Mapping[str, frozenset[str]]
"""The IDs of the running containers, by host name."""


@dataclass(frozen=True, slots=True)
class ContainerEvent:
    """A container's start (``runs``) or exit on a host. ``at_ns`` is from the clock that all engines share.

    ``replica`` identifies a replica of Gary or Swarm among all applications, on whichever host it runs.
    """

    at_ns: int
    host: str
    slot: str
    id: str
    runs: bool
    replica: str


class Watch:
    """Tracks the containers that start on some hosts after the watch has begun."""

    def __init__(self, hosts: Sequence[Host]) -> None:
        self._changed = threading.Condition()
        self._running: dict[str, set[str]] = {host.name: set() for host in hosts}
        self._history: list[ContainerEvent] = []
        self._sockets: list[socket.socket] = []
        self._threads = [self._follow(host) for host in hosts]

    def close(self) -> None:
        for each in self._sockets:
            with contextlib.suppress(OSError):  # the engine was killed
                each.shutdown(socket.SHUT_RDWR)
        for thread in self._threads:
            thread.join()

    def wait_until(self, reached: Callable[[Running], bool], timeout_s: float) -> float | None:
        """Wait until the running containers satisfy ``reached``. Return the monotonic time, or None on a timeout."""
        deadline = time.monotonic() + timeout_s
        with self._changed:
            while not reached(self._snapshot()):
                if not self._changed.wait(deadline - time.monotonic()) and time.monotonic() > deadline:
                    return None
            return time.monotonic()

    def history(self) -> list[ContainerEvent]:
        """Return the events so far, in chronological order."""
        with self._changed:
            return sorted(self._history, key=lambda change: change.at_ns)

    def _snapshot(self) -> Running:
        return {name: frozenset(containers) for name, containers in self._running.items()}

    def _follow(self, host: Host) -> threading.Thread:
        connection = UnixConnection(host.engine.socket, timeout_s=None)
        filters = {"type": ["container"], "event": ["start", "die"]}
        connection.request("GET", "/events?" + urlencode({"filters": json.dumps(filters)}))
        stream = connection.sock
        answer = connection.getresponse()
        self._sockets.append(stream)
        thread = threading.Thread(target=self._read, args=(host.name, connection, answer), daemon=True)
        thread.start()
        return thread

    def _read(self, name: str, connection: UnixConnection, answer: http.client.HTTPResponse) -> None:
        with contextlib.closing(connection), contextlib.suppress(OSError, http.client.HTTPException):
            for line in answer:
                self._record(name, json.loads(line))
        with self._changed:  # the stream closes when the host is killed, which also kills its containers
            self._running[name].clear()
            self._changed.notify_all()

    def _record(self, name: str, event: Mapping[str, object]) -> None:
        actor, at_ns, container = event["Actor"], event["timeNano"], event["id"]
        assert isinstance(actor, dict)
        assert isinstance(at_ns, int)
        assert isinstance(container, str)
        runs = event["Action"] == "start"
        labels = actor["Attributes"]
        slot, swarm_task = labels.get("gary.slot", ""), labels.get("com.docker.swarm.task.name", "")
        replica = swarm_task.rpartition(".")[0] or f"{labels.get('gary.deployment')}/{slot}"
        with self._changed:
            self._history.append(ContainerEvent(at_ns, name, slot, container, runs, replica))
            if runs:
                self._running[name].add(container)
            else:
                self._running[name].discard(container)
            self._changed.notify_all()


@contextlib.contextmanager
def watching(hosts: Sequence[Host]) -> Iterator[Watch]:
    """Watch these hosts for the duration of the ``with`` block."""
    watch = Watch(hosts)
    try:
        yield watch
    finally:
        watch.close()


def at_least(count: int, hosts: Sequence[Host]) -> Callable[[Running], bool]:
    """Return a condition that is true when at least ``count`` containers run on these hosts in total."""
    names = [host.name for host in hosts]
    return lambda running: sum(len(running[name]) for name in names) >= count


def most_down_at_once(
    history: Sequence[ContainerEvent], running: Sequence[tuple[str, str]], slots: Sequence[str]
) -> int:
    """Return the highest number of ``slots`` that had no running container at the same time during ``history``.

    ``running`` has the (slot, container ID) pairs at the start of the history.
    """
    now: dict[str, set[str]] = {slot: set() for slot in slots}
    for slot, container in running:
        now.get(slot, set()).add(container)
    worst = sum(not containers for containers in now.values())
    for change in history:
        containers = now.get(change.slot)
        if containers is not None:
            if change.runs:
                containers.add(change.id)
            else:
                containers.discard(change.id)
            worst = max(worst, sum(not each for each in now.values()))
    return worst
