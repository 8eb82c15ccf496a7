"""Judge the expiry of grants, invitations and previous CAs by a wall clock that may be wrong. No IO.

An expiry becomes *final* on a node that sees its time come, so that a clock that goes back cannot undo it. A clock that
skips over an expiry may be wrong. That expiry counts at once too, but becomes final only after ``CONFIRM_S``.
"""

from __future__ import annotations

from collections.abc import Iterable
from collections.abc import Set as AbstractSet

from gary.core.storage.stored_records import put_final_expiries
from gary.storage.base import Write

RECENT_S = 120.0
"""An expiry that a review finds within this time was not skipped."""
CONFIRM_S = 3 * 86_400.0


class Expiries:
    """Each expiry is identified by its Unix time. ``postponed``: those that do not count yet, unless they are final."""

    def __init__(self, final: Iterable[int] = ()) -> None:
        self.postponed: set[int] = set()
        self._final = set(final)
        self._past_since: dict[int, float] = {}

    def time_for(self, expires_s: int, wall_s: float) -> float:
        """Return the Unix time to compare with ``expires_s`` while the clock shows ``wall_s``."""
        if expires_s in self._final:
            return max(wall_s, expires_s)
        return min(wall_s, expires_s - 1) if expires_s in self.postponed else wall_s

    def has_passed(self, expires_s: int, wall_s: float) -> bool:
        return self.time_for(expires_s, wall_s) >= expires_s

    def make_final(self, expiries: AbstractSet[int]) -> list[Write]:
        if expiries <= self._final:
            return []
        self._final |= expiries
        return [put_final_expiries(self._final)]

    def review(self, known: AbstractSet[int], wall_s: float, now: float) -> list[Write]:
        """Make those of the ``known`` expiries final that are due, and then forget all that are no longer known."""
        past = (each for each in known - self._final if self.has_passed(each, wall_s))
        self._past_since = {each: self._past_since.get(each, now) for each in past}
        due = {each for each, at in self._past_since.items() if wall_s < each + RECENT_S or now >= at + CONFIRM_S}
        if due:
            self._final &= known
        return self.make_final(due)
