"""The interface that notifications need from the local node. ``gary.core.node.Node`` implements it."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import Protocol

from gary.core.clock import Clock
from gary.core.deployments.deployment import Deployment
from gary.core.events import EventLog
from gary.core.networks.networking import Networking
from gary.core.nodes.cluster import Cluster
from gary.core.nodes.inventory import Inventory
from gary.core.nodes.losses import Losses
from gary.core.replication.manager import ReplicationManager
from gary.core.storage.tombstones import Tombstones
from gary.core.storage.write_queue import After
from gary.core.tasks import Tasks
from gary.model.identity import DeploymentId, NodeId
from gary.storage.base import Write
from gossip import Swim


class NotifyingNode(Protocol):
    node: NodeId
    counters: Counter[str]
    clock: Clock
    events: EventLog
    tasks: Tasks
    swim: Swim
    cluster: Cluster
    inventory: Inventory
    deployments: dict[DeploymentId, Deployment]
    tombstones: Tombstones
    losses: Losses
    networks: Networking
    replicator: ReplicationManager

    @property
    def is_on_hold(self) -> bool:
        """Whether peers reject this node after a long absence. See ``gary.core.access.trust.hold``."""

    @property
    def is_expelled(self) -> bool: ...

    def persist(self, writes: Sequence[Write], after: After = ...) -> None: ...
