"""Advance the floating addresses of all deployments on this node. An agent without any loads nothing else of them."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from gary.core.messaging.messages import AddressClients
from gary.core.volumes.moves.node_interface import MovingNode
from gary.model.identity import DeploymentId, NodeId

if TYPE_CHECKING:
    from gary.core.networks.floating.holder import AddressHolder


class AddressManager:
    def __init__(self, here: MovingNode) -> None:
        self._node = here
        self._holders: dict[DeploymentId, dict[str, AddressHolder]] = {}
        self._touched: dict[DeploymentId, None] = {}

    def look_soon(self, deployment: DeploymentId) -> None:
        held = self._node.deployments.get(deployment)
        if deployment in self._holders or (held is not None and (held.state.address_users or held.state.holds)):
            self._touched[deployment] = None

    def received(self, sender: NodeId, message: AddressClients) -> None:
        deployment = self._node.deployments.get(message.deployment)
        holder = self._holders.get(message.deployment, {}).get(message.address)
        if deployment is not None and holder is not None and sender in deployment.state.holders:
            holder.clients.received(sender, message)

    def consider(self) -> None:
        while self._touched:
            id = next(iter(self._touched))
            del self._touched[id]
            self._advance(id)

    def _advance(self, id: DeploymentId) -> None:
        from gary.core.networks.floating.holder import AddressHolder, addresses_to_manage

        here, deployment, before = self._node, self._node.deployments.get(id), self._holders.pop(id, {})
        needed = () if deployment is None else addresses_to_manage(deployment.state, here.node)
        holders = {address: each for address, each in before.items() if address in needed or not each.is_idle}
        for address in needed:
            if address not in holders:
                is_taken = partial(self._is_held_for_another, id, address)
                holders[address] = AddressHolder(here, id, address, is_taken, partial(self._touched.setdefault, id))
        if holders:
            self._holders[id] = holders
        for holder in holders.values():
            holder.advance()

    def _is_held_for_another(self, deployment: DeploymentId, address: str) -> bool:
        others = (holders.get(address) for id, holders in self._holders.items() if id != deployment)
        return any(holder is not None and not holder.is_idle for holder in others)

    def is_handing_over(self, deployment: DeploymentId) -> bool:
        return any(holder.is_handing_over for holder in self._holders.get(deployment, {}).values())
