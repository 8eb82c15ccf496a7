"""A per-key rate limiter that allows one action per interval."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Hashable

REMEMBERED_MAX = 256
"""The maximum number of tracked keys. The least recently allowed key is evicted first."""


class RateLimit:
    """A rate limiter that allows each key at most once every ``interval_s``."""

    def __init__(self, interval_s: float) -> None:
        self._interval_s = interval_s
        self._last: OrderedDict[Hashable, float] = OrderedDict()

    def allows(self, key: Hashable, now: float) -> bool:
        """Whether the rate limit allows an action for ``key`` now. If so, start the key's next interval."""
        last = self._last.get(key)
        if last is not None and now < last + self._interval_s:
            return False
        self._last[key] = now
        self._last.move_to_end(key)
        if len(self._last) > REMEMBERED_MAX:
            self._last.popitem(last=False)
        return True
