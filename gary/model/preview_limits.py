"""How much of the hosts the previews of one grant may take."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

MEMORY_MIB_MIN: Final = 6
"""Docker refuses a lower limit."""


@dataclass(frozen=True, slots=True, order=True)
class PreviewLimits:
    """``containers`` is for all previews of the grant together. The others are for each container."""

    containers: int = 16
    memory_mib: int = 512
    processes: int = 512

    @property
    def memory_bytes(self) -> int:
        return self.memory_mib * 2**20
