"""The interface that the ``moves`` package needs from the local node. ``gary.core.node.Node`` implements it."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Protocol

from gary.core.deployments.deployment import Deployment
from gary.core.deployments.node_interface import MemberNode
from gary.core.deployments.volumes.data_moves import services_of
from gary.core.io.data_requests import DataOwner
from gary.core.io.io_requests import IoRequests
from gary.core.tasks import Tasks
from gary.model.identity import DeploymentId, Slot
from gossip import Swim

REQUEST_TIMEOUT_S = 15.0


class MovingNode(MemberNode, Protocol):
    questions: IoRequests
    tasks: Tasks
    swim: Swim
    deployments: dict[DeploymentId, Deployment]

    def random_hex(self, size_bytes: int) -> str: ...

    def evaluate(self, deployment: DeploymentId) -> None:
        """Schedule the deployment to be reconciled before the agent finishes handling the current input."""


def owner_of(here: MovingNode, deployment: Deployment, slots: Iterable[Slot]) -> DataOwner:
    services = services_of(deployment.state, slots)
    return DataOwner(deployment.id, deployment.name, here.node, services, here.borrowers.of(deployment.id))
