"""The settings of ``x-gary.replicate``."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

EVERY_S: Final = 60.0


@dataclass(frozen=True, slots=True)
class Replicate:
    """How a service's data is copied to other hosts. Changing these settings restarts no container.

    ``copies``: how many hosts keep a copy, besides the home node. ``every_s``: the time between two snapshots.
    ``max_data_loss_s``: with ``partition: failover``, the age of the oldest copy that may take over automatically.
    ``history_bytes``: the disk space that older snapshots may occupy on each host.
    ``size_bytes``: the space that the data can use without waiting for its disk image to grow; 0 means the default.
    ``is_default_explicit``: the user has asked for ``EVERY_S``.
    """

    copies: int = 2
    every_s: float = EVERY_S
    max_data_loss_s: float = 180.0
    history_bytes: int = 2**30
    size_bytes: int = 0
    is_default_explicit: bool = False

    @property
    def follows_changes(self) -> bool:
        """Whether a snapshot follows soon after a write. ``every_s`` is then only the longest wait."""
        return self.every_s == EVERY_S and not self.is_default_explicit
