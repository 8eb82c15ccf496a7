"""Tell the members which TCP connections a floating address has, so that its next holder can reset them.

An idle client sends nothing, so the next holder would never learn of it. The lists are kept only in memory.
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import Final

from gary.core.deployments.scheduling.assignment import live_members
from gary.core.messaging.messages import AddressClients
from gary.core.volumes.moves.node_interface import MovingNode
from gary.model.identity import DeploymentId, NodeId

CPU_SHARE: Final = 0.01
BYTES_PER_S: Final = 20_000
"""A holder lists its connections less often than it renews the address if it would exceed either of these."""
PROBING_S: Final = 30.0
"""For how long a holder probes a list with each renewal. An ingress port may pass the first answers to a dead host."""
KEPT_S: Final = 600.0
"""For how long after its first probes it repeats them with its announcements. It may have been cut off at first."""


@dataclass(slots=True)
class _Report:
    message: AddressClients
    probed_since: float = math.inf


class Clients:
    """The connections to one address, in the form of ``HoldResult.clients``."""

    def __init__(self, here: MovingNode, id: DeploymentId, address: str) -> None:
        self._node = here
        self._id = id
        self._address = address
        self._reports: dict[NodeId, _Report] = {}
        self._told: dict[tuple[NodeId, int], bytes] = {}
        """The list that each live member has got, by its node and boot epoch."""
        self._newest: tuple[NodeId, AddressClients] | None = None
        """The last list that has arrived, and its sender. None once this node has listed the connections itself."""
        self._forwarded_to: tuple[NodeId, int] | None = None
        """The holder that this node has sent that list to, and its boot epoch."""
        self._due_at = -math.inf

    @property
    def is_listing_due(self) -> bool:
        return self._node.clock.now >= self._due_at

    def tell(self, clients: bytes, listing_s: float = 0.0) -> None:
        """Send this host's connections to the members that do not have that list yet."""
        here, deployment = self._node, self._node.deployments.get(self._id)
        nodes = live_members(deployment.state, deployment.view()) if deployment and (clients or self._told) else ()
        members = [(node, here.cluster.alive.get(node) or 0) for node in sorted(nodes) if node != here.node]
        behind = [member for member in members if self._told.get(member, b"") != clients]
        for node, _ in behind:
            here.outbox.send(node, AddressClients(self._id, self._address, here.boot_epoch, clients))
        self._told = dict.fromkeys(members, clients) if clients else {}
        self._newest = None
        self._due_at = here.clock.now + max(listing_s / CPU_SHARE, len(clients) * len(behind) / BYTES_PER_S)

    def released(self, clients: bytes) -> None:
        """Pass on the last list. This node keeps it too, because it may be the next holder itself."""
        self.tell(clients)
        self.received(self._node.node, AddressClients(self._id, self._address, self._node.boot_epoch, clients))

    def received(self, sender: NodeId, message: AddressClients) -> None:
        self._reports[sender] = _Report(message)
        self._newest, self._forwarded_to = (sender, message), None

    def forward_to(self, holder: NodeId) -> None:
        """Send ``holder`` the last list once its sender is down or has restarted.

        The holder lacks the list if it has restarted, or has only just become a member. This node keeps the list,
        because it may get the address before ``holder`` can serve.
        """
        here, alive = self._node, self._node.cluster.alive
        if self._newest is None or holder == here.node:
            return
        (sender, message), target = self._newest, (holder, alive.get(holder) or 0)
        if message.clients and alive.get(sender) != message.boot_epoch and target != self._forwarded_to:
            self._forwarded_to = target
            here.outbox.send(holder, AddressClients(self._id, self._address, here.boot_epoch, message.clients))

    def to_probe(self, *, is_announcing: bool) -> tuple[bytes, ...]:
        """Return the lists of the former holders that this node, which holds the address, should probe now."""
        now = self._node.clock.now
        for each in self._reports.values():
            each.probed_since = min(each.probed_since, now)
        self._reports = {node: each for node, each in self._reports.items() if now < each.probed_since + KEPT_S}
        due = (each for each in self._reports.values() if is_announcing or now < each.probed_since + PROBING_S)
        return tuple(sorted({each.message.clients for each in due}))
