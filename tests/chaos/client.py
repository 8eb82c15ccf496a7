"""The client: a machine outside the cluster that sends requests at a fixed rate, and records them."""

from __future__ import annotations

import contextlib
import itertools
import random
import re
import socket
import threading
import time
from collections.abc import Collection, Iterator
from concurrent.futures import ThreadPoolExecutor

from tests.chaos.application import CLIENT_NUMBER, CONTROL_PORT, JOB_PORT, NAME, PAGE, endpoint, number_of, upload
from tests.chaos.recording import (
    ADDRESS,
    CONTROL,
    INSIDE,
    ORDERS,
    PAGES,
    REQUEST_INTERVAL_S,
    ROUTES,
    STATUS_INTERVAL_S,
    Exemption,
    Reconnection,
    Recording,
    Request,
    Status,
)
from tests.chaos.subscribers import Subscriber
from tests.chaos.systems import NO_ANSWER, System
from tests.engines.hosts import Host
from tests.engines.namespaces import Machine

TIMEOUT_S = 3.0
LIST_TIMEOUT_S = 20.0
Endpoint = tuple[str, int]


class Client:
    """Writes to ``recording`` while it is ``running``. ``clone`` and ``control`` get requests too, if set."""

    def __init__(self, system: System, recording: Recording) -> None:
        self._system = system
        self._recording = recording
        self._machine = Machine()
        self._pool = ThreadPoolExecutor(512, initializer=self._machine.enter_network)
        self._is_over = threading.Event()
        self._ids = itertools.count(1)
        self._acknowledged: dict[tuple[str, bool], int] = {}
        self._pending: dict[int, Request] = {}
        self.clone: Host | None = None
        self.control: Host | None = None
        entries = self._entries(ORDERS) if ORDERS in system.routes else []
        self._subscribers = [Subscriber(entry, to, recording.reconnections) for entry, to in entries]

    def _entries(self, route: str) -> list[tuple[str, Endpoint]]:
        """Return each request's destination, with its name: the floating address, or without one, every host."""
        floating, port = endpoint(number_of(route), self._system.floating)
        entries = [(ADDRESS, (floating, port)) if floating else (h.name, (h.ip, port)) for h in self._system.hosts]
        if route not in ROUTES:
            return entries[:1] if floating else entries
        entries = entries[:3] if floating else entries
        entries += [("clone", (clone.ip, port)) for clone in filter(None, [self.clone])]
        return entries + [(CONTROL, (host.ip, CONTROL_PORT)) for host in filter(None, [self.control])]

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        self._machine.power_on()
        try:
            self._system.cluster.switch.plug_in(self._machine, CLIENT_NUMBER)
            loops = [self._pool.submit(self._send_requests), self._pool.submit(self._record_job_runs)]
            loops += [self._pool.submit(self._record_statuses, host) for host in self._system.hosts]
            loops += [self._pool.submit(each.run, self._is_over) for each in self._subscribers]
            yield
            self._is_over.set()
            for loop in loops:
                loop.result()
        finally:
            self._is_over.set()
            self._pool.shutdown()
            self._machine.power_off()

    @contextlib.contextmanager
    def exempting(self, entry: str, *, is_member: bool = False) -> Iterator[None]:
        exemption = Exemption(entry, is_member, time.time())
        self._recording.exemptions.append(exemption)
        yield
        exemption.ended_at = time.time()
        self.resubscribe(entry)

    def resubscribe(self, entry: str | None = None) -> None:
        """Renew the subscriptions at ``entry``, or all. No host knows of them after a power loss, as on one host."""
        for each in self._subscribers:
            each.gives_up |= entry in (None, each.entry)

    def hanging(self, broken: Collection[str] = ()) -> list[str]:
        """Publish a message, and return the subscribers that miss it. The replicas on ``broken`` hosts are not asked.

        It is repeated for those that are just connecting. Raises ``OSError``.
        """
        exempt = {each.entry for each in self._recording.exemptions if each.ended_at is None}
        outside = [each for each in self._subscribers if each.entry not in exempt]
        if not outside:
            return []
        hosts = [host for host in self._system.hosts if host.is_on and host.name not in {*exempt, *broken}]
        to, message = dict(self._entries(ORDERS))[outside[0].entry], str(next(self._ids))
        deadline = time.time() + TIMEOUT_S * self._recording.slack
        while True:
            self._pool.submit(_http, to, f"POST /publish?message={message}", b"", LIST_TIMEOUT_S).result()
            time.sleep(0.2)  # polling interval
            heard = [(each.entry, each.heard) for each in outside]
            heard += [(INSIDE + host.name, last) for host in hosts for last in self._heard_on(host)]
            missing = [name for name, last in heard if last != message]
            if not missing or time.time() > deadline:
                return sorted(set(missing))

    def _heard_on(self, host: Host) -> Iterator[str]:
        """Yield the last message of each ``web`` replica on ``host``, and record when it has lost its subscription."""
        known = self._recording.reconnections
        with ThreadPoolExecutor(1, initializer=host.machine.enter_network) as on_host:
            for each in host.engine.ask("GET", "/containers/json"):
                if each["State"] == "running" and re.match(rf"/{NAME}[-_]web", each["Names"][0]):
                    (network,) = each["NetworkSettings"]["Networks"].values()
                    asking = on_host.submit(_http, (network["IPAddress"], 80), "GET /heard", b"", LIST_TIMEOUT_S)
                    last, *losses = asking.result().decode().split()
                    known += {Reconnection(INSIDE + host.name, float(at)) for at in losses}.difference(known)
                    yield last

    def overdue(self) -> list[Request]:
        """Return the requests that have waited for a second, as if they had failed now."""
        now, pending = time.time(), self._pending.copy().values()
        return [each._replace(ended_at=now, error="no response yet") for each in pending if each.sent_at < now - 1]

    def stored(self, route: str, *, of_control: bool = False) -> list[int]:
        """Return all IDs that a store has. Raises ``OSError``."""
        to = next(to for entry, to in self._entries(route) if (entry == CONTROL) == of_control)
        listing = self._pool.submit(_http, to, f"GET {_path(route)}", b"", LIST_TIMEOUT_S)
        return sorted(map(int, listing.result().split()))

    def job_has_run(self, since: float) -> bool:
        """Whether the scheduled job has run since then, or there is none."""
        runs = self._recording.job_runs
        return runs is None or any(at >= since for at in runs)

    def _send_requests(self) -> None:
        order, sending = random.Random(0), []
        for _ in self._ticks(REQUEST_INTERVAL_S):
            targets = [(route, *entry) for route in self._system.routes for entry in self._entries(route)]
            order.shuffle(targets)  # A fixed order could always meet the same turn of a round-robin balancer.
            sending += [self._pool.submit(self._request, *target) for target in targets]
            while sending and sending[0].done():
                sending.pop(0).result()

    def _request(self, route: str, entry: str, to: Endpoint) -> None:
        store = (route, entry == CONTROL)
        id, read, missed = next(self._ids), self._acknowledged.get(store, 0), 0
        request = self._pending[id] = Request(route, entry, time.time(), 0.0, write=id)
        timeout_s = TIMEOUT_S * self._recording.slack
        try:
            if route == PAGES:
                error = "" if _http(to, f"GET /{route}", b"", timeout_s) == PAGE else "incomplete page"
            else:
                response = _http(to, f"POST {_path(route)}?read={read}&write={id}", upload(id), timeout_s)
                found, is_written, cause = response.decode().split(" ", 2)
                missed = read if found == "false" else 0
                error = "" if is_written == "true" else cause.strip()[:120]
        except (OSError, ValueError) as failure:
            error = str(failure)
        requests = self._recording.control if entry == CONTROL else self._recording.requests
        requests.append(request._replace(ended_at=time.time(), error=error, missed=missed))
        if not error:
            self._acknowledged[store] = id
        del self._pending[id]

    def _record_statuses(self, host: Host) -> None:
        def record() -> None:
            state = self._system.state(host)
            at = time.time()
            advises = state not in ("whole", NO_ANSWER) and self._system.advises_promotion(host)
            self._recording.statuses.append(Status(host.name, time.time() if advises else at, state, advises))

        asking = [self._pool.submit(record) for _ in self._ticks(STATUS_INTERVAL_S)]
        for each in asking:
            each.result()

    def _record_job_runs(self) -> None:
        with socket.create_server(("", JOB_PORT)) as server:
            server.settimeout(1.0)
            while self._recording.job_runs is not None and not self._is_over.is_set():
                with contextlib.suppress(TimeoutError), server.accept()[0]:
                    self._recording.job_runs.append(time.time())

    def _ticks(self, interval_s: float) -> Iterator[None]:
        while not self._is_over.wait(interval_s - time.time() % interval_s):
            yield


def _path(route: str) -> str:
    return f"/{route.partition('-')[0]}"


def _http(to: Endpoint, line: str, body: bytes, timeout_s: float) -> bytes:
    """Send one request on a new connection, and return the body of the response. Raises ``OSError``."""
    deadline, response = time.monotonic() + timeout_s, b""
    with socket.create_connection(to, timeout_s) as connection:
        connection.sendall(f"{line} HTTP/1.0\r\nContent-Length: {len(body)}\r\n\r\n".encode() + body)
        while True:
            connection.settimeout(max(0.001, deadline - time.monotonic()))
            if not (chunk := connection.recv(2**16)):
                break
            response += chunk
    head, _, content = response.partition(b"\r\n\r\n")
    if not head.startswith(b"HTTP/1.0 200"):
        raise OSError(head.partition(b"\r\n")[0].decode() or "empty response")
    return content
