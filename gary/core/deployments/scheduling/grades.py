"""The answer of ``suitability``. The client loads this module too."""

from __future__ import annotations

from collections.abc import Iterable
from enum import IntEnum
from typing import NamedTuple


class Grade(IntEnum):
    """Best first. ``gary what-if`` receives the numbers."""

    ABLE = 0
    LIMITED = 1
    """It would serve, but is draining, short of capacity or cut off from some hosts. No home resigns for that."""
    FAULTY = 2
    """It could start the services, but their traffic or their writes may fail."""
    UNABLE = 3
    """It is not expected to start them."""


class Fitness(NamedTuple):
    grade: Grade = Grade.ABLE
    reason: str = ""


def worst(findings: Iterable[Fitness]) -> Fitness:
    """Return the first finding with the worst grade. One without a reason is a check that has passed."""
    return max((each for each in findings if each.reason), key=lambda each: each.grade, default=Fitness())
