"""The files in which a simulated host keeps usage samples. Only a test adds samples, and nothing expires by itself."""

from __future__ import annotations

from dataclasses import dataclass, field

from gary.core.host.usage_series import Sample, condense
from gary.core.io.past_requests import HOST, DeletePast, ReadUsage

PastRequest = DeletePast | ReadUsage


@dataclass
class PastFiles:
    """``samples`` are by owner."""

    samples: dict[str, list[Sample]] = field(default_factory=dict)

    def owners(self) -> list[str]:
        return sorted(self.samples.keys() - {HOST})

    def answer(self, request: PastRequest) -> object:
        match request:
            case DeletePast(owners):
                self.samples = {owner: kept for owner, kept in self.samples.items() if owner not in owners}
                return None
            case ReadUsage(owners, steps):
                return condense((sample for owner in owners for sample in self.samples.get(owner, ())), steps)
