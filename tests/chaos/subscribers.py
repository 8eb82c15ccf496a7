"""Idle subscribers, as of a websocket or a queue. They send nothing, and connect again only after an error.

Each ``web`` replica listens to the database, and passes its messages on to the subscribers outside. A message therefore
arrives only if the connections on both parts of the way either work or were reset.
"""

from __future__ import annotations

import select
import socket
import threading
import time

from tests.chaos.recording import Reconnection

RETRY_S = 0.25


class Subscriber:
    """A subscriber outside the cluster. ``heard`` is the last message."""

    def __init__(self, entry: str, to: tuple[str, int], reconnections: list[Reconnection]) -> None:
        self.entry = entry
        self.heard = ""
        self.gives_up = False
        """Set this to make it connect again, as after a timeout of its own."""
        self._to = to
        self._reconnections = reconnections

    def run(self, is_over: threading.Event) -> None:
        while not is_over.wait(RETRY_S):
            self.gives_up = False
            try:
                connection = socket.create_connection(self._to, 1.0)
            except OSError:
                continue  # The requests record the outage.
            with connection:
                try:
                    self._listen(connection, is_over)
                except OSError:
                    self._reconnections.append(Reconnection(self.entry, time.time()))

    def _listen(self, connection: socket.socket, is_over: threading.Event) -> None:
        connection.sendall(b"GET /subscribe HTTP/1.0\r\n\r\n")
        while not is_over.is_set() and not self.gives_up:
            if select.select([connection], [], [], RETRY_S)[0]:
                if not (received := connection.recv(4096)):
                    raise ConnectionAbortedError
                self.heard = received.decode().split()[-1]
