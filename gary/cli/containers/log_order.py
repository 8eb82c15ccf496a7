"""Sort the log lines of several containers and hosts by time."""

from __future__ import annotations

from collections.abc import Iterator
from heapq import heappop, heappush
from typing import TYPE_CHECKING

from gary.model.errors import CommandError

if TYPE_CHECKING:
    from gary.protocol.replies.containers import LogLine, LogsItem

LINES_MAX = 100_000
"""How many lines wait in memory. Beyond that, the oldest of them is printed, although an older one may follow."""


def in_time_order(items: Iterator[LogsItem], *, keeps_timestamps: bool) -> Iterator[LogsItem]:
    """Yield the lines, and then the other items, which would scroll out of sight. An error comes last."""
    waiting: list[tuple[str, int, LogLine]] = []
    others: list[LogsItem] = []
    failure = None
    try:
        for place, item in enumerate(items):
            if "line" not in item:
                others.append(item)
                continue
            timestamp = item.get("timestamp", "") if keeps_timestamps else item.pop("timestamp", "")
            heappush(waiting, (timestamp, place, item))
            if len(waiting) > LINES_MAX:
                yield heappop(waiting)[2]
    except CommandError as error:
        failure = error
    yield from (line for _, _, line in sorted(waiting))
    yield from others
    if failure is not None:
        raise failure
