"""Collect the time at which a deployment must be evaluated next if no event arrives earlier."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(slots=True)
class WakeUp:
    """The time of a deployment's next evaluation. ``at`` is the earliest requested time, in monotonic seconds."""

    at: float

    def by(self, at: float) -> None:
        """Request an evaluation no later than ``at``."""
        self.at = min(self.at, at)
