"""Requests about the usage samples that this host keeps. ``gary.core.containers.past`` explains the ``owner``."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from math import ceil
from typing import TYPE_CHECKING

from gary.core.io.base import IoRequest

if TYPE_CHECKING:
    from gary.protocol.replies.usage import UsageSeries

KEEP_S = 7 * 24 * 3600
SAMPLE_S = 60
HOST = "host"
"""The owner of the host's own samples, and their key."""


@dataclass(frozen=True, slots=True)
class Steps:
    """The Unix times from ``since_s`` to just before ``until_s``, in steps of ``step_s``. The last may be shorter."""

    since_s: int
    until_s: int
    step_s: int

    @staticmethod
    def covering(since_s: float, until_s: float, count_max: int) -> Steps:
        """Widen a range to whole minutes, and divide it. There is at least one step."""
        first = int(since_s // SAMPLE_S)
        minutes = max(1, ceil(until_s / SAMPLE_S) - first)
        return Steps(first * SAMPLE_S, (first + minutes) * SAMPLE_S, ceil(minutes / max(1, count_max)) * SAMPLE_S)

    @property
    def count(self) -> int:
        return ceil((self.until_s - self.since_s) / self.step_s)


@dataclass(frozen=True, slots=True)
class DeletePast(IoRequest[None]):
    """Request to delete all that this host keeps for ``owners``. What remains is found again within a minute."""

    owners: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class ReadUsage(IoRequest[Mapping[str, "UsageSeries"]]):
    """Request for the usage of ``owners`` in ``steps``, by slot or ``HOST``. One without a sample there is omitted."""

    owners: tuple[str, ...]
    steps: Steps
