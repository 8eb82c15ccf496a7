"""The interface that the ``clones`` package needs from the local node. ``gary.core.node.Node`` implements it."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

from gary.core.clock import Clock
from gary.core.events import EventLog
from gary.core.io.effects import Effect
from gary.core.nodes.cluster import Cluster
from gary.core.storage.enrolment import Enrolment
from gary.core.storage.write_queue import After
from gary.model.identity import NodeId
from gary.storage.base import Write
from gossip import Swim


class MovedNode(Protocol):
    node: NodeId
    clock: Clock
    events: EventLog
    swim: Swim
    cluster: Cluster
    enrolment: Enrolment

    def emit(self, effects: Sequence[Effect]) -> None: ...

    def persist(self, writes: Sequence[Write], after: After = ...) -> None:
        """Write ``writes`` to disk, then call ``after``."""
