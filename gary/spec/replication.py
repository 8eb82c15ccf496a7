"""The settings of ``x-gary.replicate``."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Replicate:
    """How a service's data is copied to other hosts. Changing these settings restarts no container.

    ``copies``: how many hosts keep a copy, besides the home node. ``every_s``: the time between two snapshots.
    ``max_data_loss_s``: with ``partition: failover``, the age of the oldest copy that may take over automatically.
    ``history_bytes``: the disk space that older snapshots may occupy on each host.
    ``size_bytes``: the space that the data can use without waiting for its disk image to grow; 0 means the default.
    """

    copies: int = 2
    every_s: float = 60.0
    max_data_loss_s: float = 180.0
    history_bytes: int = 2**30
    size_bytes: int = 0
