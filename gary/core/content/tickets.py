"""Issue transfer tickets, and revoke them when the node or operator that asked for them loses access."""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from gary.core.content.io_requests import RevokeTickets
from gary.core.content.node_interface import ContentNode
from gary.identity import DeploymentId, NodeId


class TicketOwner(NamedTuple):
    """A member ``node``, or an ``operator`` who asked through ``node``. Both are empty for this node's own socket.

    ``forwarder`` is the member that passed the operator's request on to this node, if any.
    """

    node: NodeId
    operator: bytes
    forwarder: NodeId = ""

    @property
    def id(self) -> str:
        return f"{self.node}/{self.operator.hex()}" + (self.forwarder and f"/{self.forwarder}")


class Tickets:
    """Remembers who has received tickets for each deployment. Only the transfer worker knows when they expire."""

    def __init__(self, here: ContentNode) -> None:
        self._node = here
        self._owners: dict[DeploymentId, set[TicketOwner]] = {}

    def register(self, deployment: DeploymentId, owner: TicketOwner) -> str:
        """Remember that ``owner`` is about to get a ticket, and return the name under which to issue it."""
        if owner.node:
            self._owners.setdefault(deployment, set()).add(owner)
        return owner.id

    def check(self, deployments: Iterable[DeploymentId]) -> None:
        """Revoke the tickets for ``deployments`` whose owners have lost access, which also ends their transfers."""
        for id in deployments:
            for owner in sorted(self._owners.get(id, ())):
                if not self.has_access(id, owner):
                    self._revoke(id, owner)

    def has_access(self, id: DeploymentId, owner: TicketOwner) -> bool:
        here = self._node
        deployment = here.deployments.get(id)
        if (
            deployment is None
            or here.is_expelled
            or any(node in here.cluster.expelled for node in (owner.node, owner.forwarder))
        ):
            return False
        state = deployment.state
        return owner.operator in state.operators if owner.operator else owner.node in state.holders

    def _revoke(self, id: DeploymentId, owner: TicketOwner) -> None:
        here = self._node
        self._owners[id].remove(owner)
        if not self._owners[id]:
            del self._owners[id]
        here.questions.ask(
            RevokeTickets(id, owner.id),
            lambda _: None,
            lambda reason: here.events.tell("image", f"cannot revoke transfer tickets: {reason}"),
        )
