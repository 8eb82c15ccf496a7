"""Keep a holder's connections between two small snapshots. A TLS handshake costs more than such a transfer.

The next snapshot still needs its own ticket. If the connection has broken meanwhile, the holder dials again.
"""

from __future__ import annotations

import threading
import time
from typing import Final, NamedTuple

from gary.transfer.base import Source
from gary.transfer.errors import PeerFailed
from gary.transfer.protocol import CONNECT_S, READ_TIMEOUT_S, Connection, dial, present

KEPT_S: Final = READ_TIMEOUT_S - 2.0
"""The server waits a little longer for the next ticket."""
KEPT_MAX: Final = 4
"""The limit for each server, which counts them among its connections without a ticket."""


class _Idle(NamedTuple):
    server: tuple[str, int, str]
    connection: Connection
    since: float


class IdleConnections:
    def __init__(self) -> None:
        self._idle: list[_Idle] = []
        self._lock = threading.Lock()

    def begin(self, source: Source, key: str, timeout_s: float, **features: int) -> Connection:
        """Like ``dial``, but first try a connection on which the server has shown the ticket's certificate."""
        if (connection := self._take(source)) is not None:
            try:
                connection.socket.settimeout(CONNECT_S)
                present(connection, source.ticket, key, reuses=True, **features)
                connection.socket.settimeout(timeout_s)
            except PeerFailed:  # It has broken while it was idle. Any other cause fails the new one too.
                connection.close()
            else:
                return connection
        return dial_source(source, key, timeout_s, **features)

    def keep(self, source: Source, connection: Connection) -> None:
        """Take over a connection whose server waits for another ticket."""
        with self._lock:
            if len(self._to(source)) < KEPT_MAX:
                self._idle.append(_Idle(_server_of(source), connection, time.monotonic()))
            else:
                connection.close()

    def expire(self, now: float) -> None:
        with self._lock:
            while self._idle and now > self._idle[0].since + KEPT_S:
                self._idle.pop(0).connection.close()

    def _take(self, source: Source) -> Connection | None:
        with self._lock:
            if not (found := self._to(source)):
                return None
            self._idle.remove(found[-1])
            return found[-1].connection

    def _to(self, source: Source) -> list[_Idle]:
        return [each for each in self._idle if each.server == _server_of(source)]


def dial_source(source: Source, key: str, timeout_s: float, **features: int) -> Connection:
    """Open a new connection, which the server may keep for another ticket."""
    return dial(source.host, source.ticket, key, timeout_s, reuses=True, **features)


def _server_of(source: Source) -> tuple[str, int, str]:
    return source.host, source.ticket.port, source.ticket.certificate
