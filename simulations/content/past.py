"""The usage samples and logs that a simulated host keeps. Only a test adds samples or gaps, or lets files expire."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field

from gary.core.host.usage_series import Sample, condense
from gary.core.io.past_requests import HOST, DeletePast, FindKeptLogs, KeptLogs, LogSegment, ReadLogSegment, ReadUsage
from gary.model.identity import Slot
from gary.runtime.base import Container, LogChunk

PastRequest = DeletePast | ReadUsage | FindKeptLogs | ReadLogSegment
SEGMENT_CHUNKS = 2


@dataclass
class PastFiles:
    """``samples`` and ``gaps`` are by owner."""

    samples: dict[str, list[Sample]] = field(default_factory=dict)
    logs: dict[LogSegment, Sequence[LogChunk]] = field(default_factory=dict)
    gaps: dict[str, dict[Slot, float]] = field(default_factory=dict)

    def owners(self) -> list[str]:
        return sorted({*self.samples, *(segment.owner for segment in self.logs)} - {HOST})

    def keep_log(self, owner: str, container: Container, chunks: Sequence[LogChunk]) -> None:
        for number, first in enumerate(range(0, len(chunks), SEGMENT_CHUNKS)):
            segment = LogSegment(owner, "", container.labels.slot, container.id, number, chunks[first].at_ns // 10**9)
            self.logs[segment] = chunks[first : first + SEGMENT_CHUNKS]

    def answer(self, request: PastRequest) -> object:
        match request:
            case DeletePast(owners):
                self.samples = {owner: kept for owner, kept in self.samples.items() if owner not in owners}
                self.logs = {segment: kept for segment, kept in self.logs.items() if segment.owner not in owners}
                return None
            case FindKeptLogs(owners, window):
                gaps = {slot: at_s for owner in owners for slot, at_s in self.gaps.get(owner, {}).items()}
                segments = [segment for segment in self.logs if segment.owner in owners]
                return KeptLogs(segments, {slot: at_s for slot, at_s in gaps.items() if at_s >= window.since_s})
            case ReadLogSegment(segment):
                return self.logs.get(segment, ())
            case ReadUsage(owners, steps):
                return condense((sample for owner in owners for sample in self.samples.get(owner, ())), steps)
