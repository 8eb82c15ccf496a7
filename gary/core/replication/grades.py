"""The result of the test in ``fitness``. The client loads this module too."""

from __future__ import annotations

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
