"""Batch the items of a response stream, so that many items share one frame and one encryption.

A batch is ``{"batch": [item, …], "first": number}``. Items are numbered from 0, so the next batch shows how many items
a lost batch had. An empty batch ends the stream.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from gary.protocol.replies.common import Gap
    from gary.protocol.replies.containers import LogBatch, LogLine, MissingLogs

SIZE_BYTES = 32 * 1024
ITEM_BYTES = 100
"""The estimated size of an item, not counting its strings."""

Item = Mapping[str, Any]


class Packer:
    """A buffer that collects stream items into batches. ``items`` holds those not yet taken."""

    def __init__(self) -> None:
        self.items: list[LogLine | MissingLogs | Gap] = []
        self._first = 0
        self._size_bytes = 0

    @property
    def is_full(self) -> bool:
        return self._size_bytes >= SIZE_BYTES

    def add(self, item: LogLine | MissingLogs | Gap, text_bytes: int = 0) -> None:
        """``text_bytes``: the length of the item's strings, if the caller knows it."""
        self.items.append(item)
        self._size_bytes += ITEM_BYTES + (text_bytes or sum(len(it) for it in item.values() if isinstance(it, str)))

    def take(self) -> LogBatch:
        batch: LogBatch = {"batch": self.items, "first": self._first}
        self._first += len(self.items)
        self.items, self._size_bytes = [], 0
        return batch


class Unpacker:
    """A reader that yields the individual items of one stream, whether or not they are batched."""

    def __init__(self) -> None:
        self._next: int | None = None

    def items_in(self, received: Item) -> Iterator[Item]:
        """Yield the items in a batch (or the single item), and ``{"lost": n}`` where n items are missing."""
        match received:
            case {"batch": list(items), "first": int(first)}:
                lost, self._next = first - (self._next or 0), first + len(items)
                if lost > 0:
                    yield {"lost": lost}
                yield from (item for item in items if isinstance(item, dict))
            case {"lost": _} if self._next is not None:
                return  # This counts batches. The next batch shows how many items were lost.
            case _:
                yield received


def unpacked(stream: Iterable[Item]) -> Iterator[Item]:
    unpacker = Unpacker()
    for received in stream:
        yield from unpacker.items_in(received)
