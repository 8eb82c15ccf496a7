"""Issue transfer tickets, and revoke them when the node or operator that asked for them loses access."""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from gary.core.images.io_requests import RevokeTickets
from gary.core.images.node_interface import ContentNode
from gary.model.identity import DeploymentId, NodeId
from gary.model.roles import Role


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
        self._owners: dict[DeploymentId, dict[TicketOwner, Role]] = {}
        """Each operator has the highest role with which it got a ticket, and loses its tickets with that role."""

    def register(self, deployment: DeploymentId, owner: TicketOwner) -> str:
        """Remember that ``owner`` is about to get a ticket, and return the name under which to issue it."""
        if owner.node:
            owners, held = self._owners.setdefault(deployment, {}), self._node.deployments.get(deployment)
            grant = self._node.key_access.grant(owner.operator, None if held is None else held.state)
            owners[owner] = max(owners.get(owner, Role.DEPLOY), Role.DEPLOY if grant is None else grant.role)
        return owner.id

    def check(self, deployments: Iterable[DeploymentId]) -> None:
        """Revoke the tickets for ``deployments`` whose owners have lost access, which also ends their transfers."""
        for id in deployments:
            for owner, role in sorted(self._owners.get(id, {}).items()):
                if not self.has_access(id, owner, role):
                    self._revoke(id, owner)

    def check_all(self) -> None:
        self.check(list(self._owners))

    def has_access(self, id: DeploymentId, owner: TicketOwner, role: Role = Role.DEPLOY) -> bool:
        here = self._node
        if here.is_expelled or any(node in here.cluster.expelled for node in (owner.node, owner.forwarder)):
            return False
        state = here.deployments[id].state if id in here.deployments else None
        if owner.operator:  # A key for the cluster can upload the images of an application that does not exist yet.
            may_create = state is None and role is Role.DEPLOY and here.key_access.patterns(owner.operator)
            return bool(may_create) or here.key_access.has_role(owner.operator, role, state)
        return state is not None and owner.node in state.holders

    def _revoke(self, id: DeploymentId, owner: TicketOwner) -> None:
        here = self._node
        del self._owners[id][owner]
        if not self._owners[id]:
            del self._owners[id]
        here.questions.ask(
            RevokeTickets(id, owner.id),
            lambda _: None,
            lambda reason: here.events.tell("image", f"cannot revoke transfer tickets: {reason}"),
        )
