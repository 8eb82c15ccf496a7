"""The state of one fence in a simulated host's kernel."""

from __future__ import annotations

import math
from dataclasses import dataclass, field


@dataclass(eq=False)
class Fence:
    """``timers``: when each ends, on the host's clock. The traffic of ``addresses`` passes while ``active`` runs."""

    timers: dict[int, float] = field(default_factory=dict)
    active: int | None = None
    addresses: tuple[str, ...] = ()

    @property
    def ends_s(self) -> float:
        return -math.inf if self.active is None else self.timers[self.active]
