"""Keep recent answers of the cluster while a page shows them, and use the next agent when one stops responding."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Hashable, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final, TypeVar

from gary.cli.connection.client import MISREADINGS, Client
from gary.cli.exit_codes import AgentUnreachable
from gary.model.errors import CommandError, ErrorCode, GaryError
from gary.protocol import operations as ops

if TYPE_CHECKING:
    from gary.protocol.replies.nodes import NodesReply

T = TypeVar("T")
RESPONSE_TIMEOUT_S: Final = 4.0
PAUSE_S: Final = 0.5
"""The least pause between two requests of a feed. After a slow request, it pauses for as long as that took."""
PREDICTION_PAUSE_S: Final = 5.0
"""That pause for a prediction about the whole cluster, which takes requests for each application."""
IDLE_S: Final = 5.0
"""A feed stops when no page has shown it for this long."""
STALE_S: Final = 3.0
"""An answer is stale if the next one is overdue by this long."""
FEEDS_MAX: Final = 64
_ANSWERS: Final = (ErrorCode.NOT_FOUND, ErrorCode.REFUSED, ErrorCode.UNAVAILABLE)
"""These errors say that the last answer is no longer true. After any other, it is only stale."""


class Agents:
    """The agents to ask. The one in use is replaced by the next if it does not answer the question for its nodes."""

    def __init__(self, clients: Sequence[Client], first: int = 0) -> None:
        self._clients = clients
        self._index = first

    @property
    def current(self) -> Client:
        return self._clients[self._index]

    def read(self, reader: Callable[[Client], T]) -> T:
        """Call ``reader`` with the current agent. If it fails on a malformed response, raise ``CommandError``."""
        agent = self.current
        try:
            return reader(agent)
        except MISREADINGS:
            agent.check_responses()
            raise

    def nodes(self) -> NodesReply:
        """Ask for the nodes, which an agent answers alone. So only its own failure makes this fail."""
        agent = self.current
        try:
            return agent.call(ops.NODES)
        except (AgentUnreachable, CommandError) as error:
            if isinstance(error, AgentUnreachable) or error.code is ErrorCode.TIMEOUT:
                self._index = (self._index + 1) % len(self._clients)
                agent.close()
            raise


@dataclass(frozen=True, slots=True)
class Reading:
    """A feed's last ``value`` with its Unix time, and the ``error`` of its last request.

    ``hint`` belongs to the error. ``is_unreachable``: the agent answered that it reaches no node that could answer.
    """

    value: Any = None
    at_s: float = 0.0
    error: str = ""
    due_s: float = float("inf")
    hint: str = ""
    is_unreachable: bool = False

    @property
    def is_stale(self) -> bool:
        return self.value is not None and (bool(self.error) or time.monotonic() > self.due_s)


@dataclass(slots=True)
class _Feed:
    wanted_s: float
    reading: Reading = Reading()
    pause_s: float = 0.0


class Feeds:
    """Repeats each request in its own thread, so that a host which hangs never delays the page."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._feeds: dict[Hashable, _Feed] = {}
        self._stopped: dict[Hashable, Reading] = {}
        """The last readings of stopped feeds, for a page that is shown again while the cluster does not answer."""
        self._closed = threading.Event()

    def read(self, key: Hashable, fetch: Callable[[], object], pause_s: float = 0.0) -> Reading:
        """Return the last result of ``fetch``, and start calling it if the feed ``key`` is new.

        ``pause_s`` lengthens the pause after an answer.
        """
        with self._lock:
            if key not in self._feeds:
                if len(self._feeds) >= FEEDS_MAX:
                    return Reading(error="too many pages are open; close some")
                self._feeds[key] = _Feed(time.monotonic(), self._stopped.pop(key, Reading()), pause_s)
                threading.Thread(target=self._run, args=(key, self._feeds[key], fetch), daemon=True).start()
            self._feeds[key].wanted_s = time.monotonic()
            return self._feeds[key].reading

    def close(self) -> None:
        self._closed.set()

    def _run(self, key: Hashable, feed: _Feed, fetch: Callable[[], object]) -> None:
        try:
            while time.monotonic() < feed.wanted_s + IDLE_S:
                if self._closed.wait(self._refresh(feed, fetch)):
                    return
        finally:
            with self._lock:
                self._stopped[key] = self._feeds.pop(key).reading
                if len(self._stopped) > FEEDS_MAX:
                    del self._stopped[next(iter(self._stopped))]

    def _refresh(self, feed: _Feed, fetch: Callable[[], object]) -> float:
        """Fetch once, and return how long to pause."""
        started_s, last = time.monotonic(), feed.reading
        try:
            value = fetch()
        except GaryError as error:
            if isinstance(error, CommandError) and error.code in _ANSWERS:
                is_unreachable = error.code is ErrorCode.UNAVAILABLE
                feed.reading = Reading(error=error.message, hint=error.hint, is_unreachable=is_unreachable)
            else:
                message = error.message if isinstance(error, CommandError) else str(error)
                feed.reading = Reading(last.value, last.at_s, message)
            return PAUSE_S
        took_s = time.monotonic() - started_s
        feed.reading = Reading(value, time.time(), due_s=time.monotonic() + feed.pause_s + 2 * took_s + STALE_S)
        return max(PAUSE_S, feed.pause_s, took_s)
