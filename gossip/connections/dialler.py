"""Outbound connections: ``host:port`` parsing, DNS lookups, and a limit on concurrent connection attempts (dials)."""

from __future__ import annotations

import asyncio
import contextlib
import ipaddress
import os
import random
import socket
import threading
from collections import deque
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial

from gossip.transport import TransportConfig

DIAL_TIMEOUT_S = 2.0
"""How long a peer may stay silent while connecting and exchanging hello messages. A slow path extends it."""
DIAL_JITTER_S = 0.005
"""Maximum random delay per dial already in progress, so that many connection attempts do not start at once."""

HOSTS_OF_NAME_MAX = 8
"""Maximum number of IP addresses tried for one host name, in sequence and each for ``DIAL_TIMEOUT_S``."""
LOOKUPS_MAX = 64
"""Maximum concurrent DNS lookups. Each uses a thread, for several seconds if the DNS server does not respond."""


def split_address(address: str) -> tuple[str, int]:
    """Split ``host:port`` or ``[host]:port`` into host and port. Raises ``ValueError`` for any other format."""
    host, separator, port_text = address.rpartition(":")
    if host.startswith("[") and host.endswith("]"):
        host = host[1:-1]
    elif ":" in host:
        raise ValueError(f"invalid address {address!r}: an IPv6 address must be in brackets")
    if not separator or not host or not port_text.isascii() or not port_text.isdigit():
        raise ValueError(f"invalid address {address!r}: expected host:port")
    port = int(port_text)
    if port > 65534:
        raise ValueError(
            f"invalid address {address!r}: the port must be at most 65534, because the next port is also used"
        )
    return host, port


def join_address(host: str, port: int) -> str:
    """Return ``host:port``, with brackets around an IPv6 address."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def advertised_address(config: TransportConfig, port: int) -> str:
    """Return the ``host:port`` at which peers reach a transport that listens on ``port``. Raises ``ValueError`` if
    invalid.
    """
    host, advertised_port = split_address(config.advertise or config.bind)
    return join_address(host, advertised_port or port)


def look_up(host: str) -> tuple[str, ...]:
    """Resolve ``host`` to its IP addresses, preferred address first; empty on failure. May block for a long time."""
    try:
        found = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    except (OSError, UnicodeError):
        return ()
    return tuple(dict.fromkeys(str(name[0]) for *_, name in found))[:HOSTS_OF_NAME_MAX]


def _is_numeric(host: str) -> bool:
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True


@dataclass(slots=True, eq=False)
class Dial:
    """The state of one attempt to connect to ``address``. It ends when the peer's hello arrives or the attempt fails.

    ``host`` is the IP address being tried. ``other_hosts`` are further addresses of the same host name, which are tried
    if it does not respond within ``timeout_s``. ``has_reached_host``: the TCP connection was seen established.
    """

    address: str
    host: str
    port: int
    other_hosts: tuple[str, ...] = ()
    timeout_s: float = DIAL_TIMEOUT_S
    began_at: float = 0.0
    has_reached_host: bool = False
    dialer: int = 0
    timer: asyncio.TimerHandle | None = None
    expired: bool = False
    connected: bool = False
    over: bool = False


class Dialler:
    """Runs blocking connection attempts on a thread pool, ``dials_max`` at a time, and queues the rest in order.

    DNS lookups use separate threads, so an unresponsive DNS server does not delay connections to IP addresses.
    """

    def __init__(
        self, loop: asyncio.AbstractEventLoop, dials_max: int, look_up: Callable[[str], tuple[str, ...]] = look_up
    ) -> None:
        self._loop = loop
        self._look_up = look_up
        self._lookups: dict[str, list[Callable[[tuple[str, ...]], None]]] = {}
        self._dials_max = dials_max
        self._rng = random.Random(os.urandom(16))
        self._threads = ThreadPoolExecutor(dials_max, thread_name_prefix="gary-dial")
        self._waiting: deque[Callable[[], None]] = deque()
        self._running = 0

    def find(self, host: str, found: Callable[[tuple[str, ...]], None]) -> None:
        """Resolve ``host`` and call ``found`` with its IP addresses, immediately if ``host`` is an IP address.

        The call comes late if the lookup is slow, and never if too many lookups are running, so the caller needs a
        timeout.
        """
        if _is_numeric(host):
            found((host,))
        elif host in self._lookups:
            self._lookups[host].append(found)
        elif len(self._lookups) < LOOKUPS_MAX:
            self._lookups[host] = [found]
            threading.Thread(target=self._resolve, args=(host,), name="gary-lookup", daemon=True).start()

    def _resolve(self, host: str) -> None:
        addresses = self._look_up(host)
        with contextlib.suppress(RuntimeError):  # The loop may have been closed meanwhile.
            self._loop.call_soon_threadsafe(self._resolved, host, addresses)

    def _resolved(self, host: str, addresses: tuple[str, ...]) -> None:
        for found in self._lookups.pop(host):
            found(addresses)

    def submit(
        self, begin: Callable[[], bool], dial: Callable[[], str | None], ended: Callable[[str | None], None]
    ) -> None:
        """Queue a connection attempt.

        When a thread is free, ``begin`` is called. If it returns True, ``dial`` runs on the thread and its result is
        passed to ``ended``.
        """
        self._waiting.append(partial(self._run, begin, dial, ended))
        self._next()

    def _next(self) -> None:
        while self._waiting and self._running < self._dials_max:
            jitter_s = self._rng.uniform(0, DIAL_JITTER_S * self._running)
            self._running += 1
            self._loop.call_later(jitter_s, self._waiting.popleft())

    def _run(
        self, begin: Callable[[], bool], dial: Callable[[], str | None], ended: Callable[[str | None], None]
    ) -> None:
        if begin():
            self._loop.run_in_executor(self._threads, dial).add_done_callback(partial(self._ended, ended))
        else:
            self._release()

    def _ended(self, ended: Callable[[str | None], None], future: asyncio.Future[str | None]) -> None:
        self._release()
        ended(future.result())

    def _release(self) -> None:
        self._running -= 1
        self._next()

    def close(self) -> None:
        """Wait for the dial threads to exit. The caller must have aborted its dials, and ``begin`` must return False
        from now on.
        """
        self._waiting.clear()
        self._threads.shutdown(wait=True)
