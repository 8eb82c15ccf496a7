"""A queue of disk writes, with callbacks that run only once the data is durable.

This is how a node avoids announcing anything that it could forget in a crash (rule 3).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from gary.core.io.effects import Persist
from gary.storage.base import Write

After = Callable[[float], None]


@dataclass(slots=True)
class _Entry:
    writes: tuple[Write, ...]
    after: After


class WriteQueue:
    """An ordered queue of disk writes.

    One ``Persist`` is in progress at a time, and writes added meanwhile follow as one batch. So even after a failure, a
    write is never on disk without all earlier writes.
    """

    def __init__(self, next_token: Callable[[], int], emit: Callable[[Sequence[Persist]], None]) -> None:
        self._next_token = next_token
        self._emit = emit
        self._entries: deque[_Entry] = deque()
        self._token = 0
        self._in_flight = 0
        """The number of oldest entries in the write that is in progress, which has the id ``_token``."""
        self.failure = ""
        """The error of the last write, or empty if it succeeded."""
        self._is_waiting = False
        self.written = 0
        """The number of entries that have reached the disk."""

    def __len__(self) -> int:
        return len(self._entries)

    def add(self, writes: Sequence[Write], after: After) -> None:
        """Queue ``writes``, and call ``after(now)`` once they are on disk. After a failure, they wait for ``retry``."""
        self._entries.append(_Entry(tuple(writes), after))
        self._write()

    def cancel(self, write: Write) -> None:
        """Remove ``write`` from the queue. This has no effect if it was already sent to the disk."""
        for entry in self._entries:
            entry.writes = tuple(other for other in entry.writes if other != write)

    def _write(self) -> None:
        if self._entries and not (self._in_flight or self._is_waiting):
            self._token, self._in_flight = self._next_token(), len(self._entries)
            self._emit([Persist(self._token, tuple(write for entry in self._entries for write in entry.writes))])

    def persisted(self, token: int, now: float) -> bool:
        """Run the callbacks of the completed disk write ``token``. Return False if it is not the write in progress."""
        if not self.holds(token):
            return False
        durable = [self._entries.popleft() for _ in range(self._in_flight)]
        self._in_flight, self.failure = 0, ""
        self.written += len(durable)
        for entry in durable:
            entry.after(now)
        self._write()
        return True

    def holds(self, token: int) -> bool:
        return bool(self._in_flight) and token == self._token

    def persist_failed(self, reason: str) -> bool:
        """Pause writing until ``retry``, because the write in progress failed. Return whether the error is new."""
        is_news = reason != self.failure
        self._in_flight, self._is_waiting, self.failure = 0, True, reason
        return is_news

    def retry(self) -> None:
        """Retry all pending disk writes in their original order."""
        self._is_waiting = False
        self._write()
