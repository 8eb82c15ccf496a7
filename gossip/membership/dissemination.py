"""Gossip broadcast queues: updates are piggybacked on other messages until they have been sent often enough.

A queue holds one update per key, which is a node id or a key chosen by the application. A newer update replaces the
older one, even if that has been sent only a few times. The least-sent updates go first, and the oldest among those. A
queue keyed by node id never exceeds one entry per member; the application's queue has its own limit.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Final

# Stop filling a frame after this many updates did not fit, to avoid scanning a long queue.
_MISFITS_MAX: Final = 4


def _no_encoder(key: str) -> bytes:
    raise AssertionError(f"the broadcast {key} was queued without a body, and the queue has no encoder")


class Broadcasts:
    """A queue of at most ``entries_max`` encoded gossip updates, one per key, that counts how often each was sent.

    An update that was queued without a body is encoded by ``encoded(key)`` just before it is first sent, so one that is
    replaced earlier is never encoded. ``changed()`` is called when the queue becomes empty or non-empty.
    """

    def __init__(
        self,
        entries_max: float = math.inf,
        encoded: Callable[[str], bytes] = _no_encoder,
        changed: Callable[[], None] = lambda: None,
    ) -> None:
        self._entries_max = entries_max
        self._encoded = encoded
        self._changed = changed
        # One dict per transmit count, so taking the next k updates costs O(k) regardless of the queue length.
        self._tiers: list[dict[str, bytes]] = [{}]
        self._tier_of: dict[str, int] = {}

    def __len__(self) -> int:
        return len(self._tier_of)

    def put(self, key: str, news: bytes = b"") -> bool:
        """Queue the update ``news``, replacing any update under ``key``. Return False if another update had to be
        evicted.
        """
        self.drop(key)
        fits = len(self) < self._entries_max
        if not fits:
            self.drop(next(iter(next(entries for entries in reversed(self._tiers) if entries))))
        self._queue(key, news, 0)
        return fits

    def amend(self, key: str, limit: int) -> None:
        """Mark the update under ``key`` to be encoded again, without resetting its transmit count.

        If the update has already left the queue, it is sent once more.
        """
        tier = min(self._tier_of.get(key, limit), limit - 1)
        self.drop(key)
        self._queue(key, b"", tier)

    def heard(self, key: str, limit: int) -> None:
        """Count one transmission of the update under ``key``, because another node is already spreading it."""
        tier = self._tier_of.get(key)
        if tier is not None:
            self._sent(key, tier, self._tiers[tier][key], limit)
            self._reset_if_empty()

    def drop(self, key: str) -> None:
        """Remove the update under ``key`` from the queue, if there is one."""
        tier = self._tier_of.pop(key, None)
        if tier is not None:
            del self._tiers[tier][key]
            self._reset_if_empty()

    def clear(self) -> None:
        """Remove all updates from the queue."""
        self._tier_of.clear()
        self._reset_if_empty()

    def take(self, budget_bytes: int, limit: int, *, counts: bool = True) -> list[bytes]:
        """Return the updates for one frame, within ``budget_bytes``. An update leaves the queue after ``limit`` sends.

        With ``counts=False`` this send is not counted, which suits a frame that is unlikely to be received. An update
        that exceeds the whole budget is returned alone, so that it is not starved.
        """
        if not self._tier_of:
            return []
        chosen: list[tuple[str, int, bytes]] = []
        left_bytes = budget_bytes
        misfits = 0
        for tier, entries in enumerate(self._tiers):
            for key, news in entries.items():
                if not news:
                    news = entries[key] = self._encoded(key)
                if len(news) <= left_bytes or not chosen:
                    chosen.append((key, tier, news))
                    left_bytes -= len(news)
                else:
                    misfits += 1
                if left_bytes <= 0 or misfits > _MISFITS_MAX:
                    break
            if left_bytes <= 0 or misfits > _MISFITS_MAX:
                break
        if counts:
            for key, tier, news in chosen:
                self._sent(key, tier, news, limit)
            self._reset_if_empty()
        return [news for _, _, news in chosen]

    def _sent(self, key: str, tier: int, news: bytes, limit: int) -> None:
        del self._tiers[tier][key]
        if tier + 1 >= limit:
            del self._tier_of[key]
        else:
            self._queue(key, news, tier + 1)

    def _queue(self, key: str, news: bytes, tier: int) -> None:
        while len(self._tiers) <= tier:
            self._tiers.append({})
        self._tiers[tier][key] = news
        is_first = not self._tier_of
        self._tier_of[key] = tier
        if is_first:
            self._changed()

    def _reset_if_empty(self) -> None:
        """If the queue is empty, release the memory of its dicts and call the ``changed`` callback."""
        if not self._tier_of:
            self._tiers, self._tier_of = [{}], {}
            self._changed()
