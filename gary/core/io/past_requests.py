"""Requests about the usage samples and logs that this host keeps. ``gary.core.containers.past`` explains *owners*."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from math import ceil
from typing import TYPE_CHECKING

from gary.core.io.base import IoRequest
from gary.model.identity import Slot
from gary.runtime.base import LogChunk, LogWindow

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


@dataclass(frozen=True, slots=True)
class LogSegment:
    """The part ``number`` of the log of a removed container, in the file ``name``. No line is before ``first_s``."""

    owner: str
    name: str
    slot: Slot
    container: str
    number: int
    first_s: int


@dataclass(frozen=True, slots=True)
class KeptLogs:
    """``segments``: oldest first. ``gaps``: the Unix time up to which lines of a slot may be missing."""

    segments: Sequence[LogSegment]
    gaps: Mapping[Slot, float]


@dataclass(frozen=True, slots=True)
class FindKeptLogs(IoRequest[KeptLogs]):
    """Request for the segments and gaps of ``owners`` that may touch ``window``."""

    owners: tuple[str, ...]
    window: LogWindow


@dataclass(frozen=True, slots=True)
class ReadLogSegment(IoRequest[Sequence[LogChunk]]):
    """Request for the chunks of a segment. Each has its time."""

    segment: LogSegment
