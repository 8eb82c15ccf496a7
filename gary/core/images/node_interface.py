"""The interface that the ``content`` package needs from the local node. ``gary.core.node.Node`` implements it."""

from __future__ import annotations

import random
from typing import Protocol

from gary.core.access.key_access import KeyAccess
from gary.core.clock import Clock
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.generations.proposals import CheckedSpec, Proposal
from gary.core.events import EventLog
from gary.core.host.engines import Engines
from gary.core.io.io_requests import IoRequests
from gary.core.nodes.advertising import Advertising
from gary.core.nodes.cluster import Cluster
from gary.core.tasks import Future, Tasks
from gary.model.identity import DeploymentId, NodeId
from gossip import Swim


class ContentNode(Protocol):
    node: NodeId
    pace: float
    rng: random.Random
    clock: Clock
    events: EventLog
    questions: IoRequests
    tasks: Tasks
    swim: Swim
    cluster: Cluster
    key_access: KeyAccess
    engines: Engines
    advertising: Advertising
    deployments: dict[DeploymentId, Deployment]

    @property
    def is_expelled(self) -> bool: ...

    def check_change(self, deployment: DeploymentId, proposal: Proposal) -> Future[CheckedSpec]:
        """Pass a spec that no command has asked for through the checks of a deploy. Fails with ``CommandError``."""

    def evaluate(self, deployment: DeploymentId) -> None:
        """Schedule the deployment to be reconciled before the agent finishes handling the current input."""
