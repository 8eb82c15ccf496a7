"""The interface that the ``backups`` package needs from the local node. ``gary.core.node.Node`` implements it."""

from __future__ import annotations

from typing import Any, Protocol

from gary.core.images.node_interface import ContentNode
from gary.core.replication.manager import ReplicationManager
from gary.core.volumes.moves.node_interface import MovingNode

POLL_S = 0.5
STOP_POLL_S = 0.1
EXITING = "the agent was stopped during the backup"

Json = dict[str, Any]


class BackupNode(MovingNode, ContentNode, Protocol):
    """The parts that a move needs, and those that fetch images and files."""

    @property
    def replicator(self) -> ReplicationManager: ...
