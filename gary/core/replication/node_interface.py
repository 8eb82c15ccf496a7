"""The interface that the ``replication`` package needs from the local node, which ``gary.core.node.Node`` has."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

from gary.core.host.host_checks import EngineChecks
from gary.core.storage.tombstones import Tombstones
from gary.core.storage.write_queue import After, WriteQueue
from gary.core.volumes.moves.node_interface import MovingNode
from gary.storage.base import Write


class ReplicatingNode(MovingNode, Protocol):
    host_checks: EngineChecks
    tombstones: Tombstones
    write_queue: WriteQueue

    def persist(self, writes: Sequence[Write], after: After = ...) -> None:
        """Queue disk writes, and call ``after`` once they are durable."""
