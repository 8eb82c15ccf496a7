"""Networks that several applications share, as one node has to do with them.

Such a network is a deployment without services. Its document is held by the nodes that run something on it, and by some
more. An application's spec has the name of the network's instance, which only those know who may command the network.
With a proof of that (``deployments.proofs``) the application's members are let in by those that hold the document.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping

from gary.core.clock import Clock
from gary.core.cluster import Cluster
from gary.core.deployments.addresses import SharedEndpoint
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.host_networks import Shared, SharedNetwork
from gary.core.deployments.membership_proofs import proof_of_instance
from gary.core.deployments.network_services import guests
from gary.core.deployments.state import State
from gary.core.enrolment import Enrolment
from gary.core.messages import OrphanQuery
from gary.core.outbox import Outbox
from gary.identity import DeploymentId, NodeId, Slot
from gary.spec import DEFAULT_NETWORK, Network

ASK_AGAIN_S = 1.0
ASKED_MAX = 3


class SharedNetworks:
    """``deployments``: those held here, as they change. ``evaluate``: let one of them look at its state anew."""

    def __init__(
        self,
        node: NodeId,
        clock: Clock,
        cluster: Cluster,
        enrolment: Enrolment,
        outbox: Outbox,
        deployments: Mapping[DeploymentId, Deployment],
        evaluate: Callable[[DeploymentId], None],
    ) -> None:
        self._node = node
        self._clock = clock
        self._cluster = cluster
        self._enrolment = enrolment
        self._outbox = outbox
        self._deployments = deployments
        self._evaluate = evaluate
        self._told: dict[DeploymentId, Mapping[Slot, SharedEndpoint]] = {}
        """The guests about which each network was told last."""
        self._places: dict[DeploymentId, Mapping[Slot, str]] = {}
        """The addresses here of which applications were told last, by network."""
        self._asks = 0
        self._is_asking = False

    def of(self, state: State) -> Shared:
        """The shared networks of an application whose documents are here, by what it calls them."""
        found = {network.name: self._held(network) for network in state.shared}
        return {name: network for name, network in found.items() if network is not None}

    def _held(self, network: Network) -> SharedNetwork | None:
        """None, too, if it is another network of that name than the one that the application may use."""
        id = self._enrolment.id_of(network.external_name)
        deployment = self._deployments.get(id)
        if deployment is None or not deployment.state.is_network or network.key not in deployment.state.instances:
            return None
        return SharedNetwork(id, deployment.state)

    def guests(self, network: DeploymentId) -> tuple[SharedEndpoint, ...]:
        """The containers here that are in that network, or are to be."""
        held = self._deployments[network].state.instances
        return tuple(guest for id, shared, guest in self._guests() if id == network and shared.key in held)

    def _guests(self) -> Iterator[tuple[DeploymentId, Network, SharedEndpoint]]:
        """All of them, each with its network."""
        for id, deployment in sorted(self._deployments.items()):
            state = deployment.network_state
            if state.shared:
                slots = deployment.keeper.slots_here(state)
                for network, guest in guests(id, state, deployment.view(), slots):
                    yield self._enrolment.id_of(network.external_name), network, guest

    def consider(self) -> None:
        """Something may have changed: let the networks say who is there, and the applications hear where they are."""
        for id in [id for id, deployment in self._deployments.items() if deployment.state.is_network]:
            state = self._deployments[id].state
            present = {guest.slot: guest for guest in self.guests(id)}
            if self._told.get(id, {}) != present:
                self._told[id] = present
                self._evaluate(id)
            addresses = state.allocation.addresses(DEFAULT_NETWORK)
            places = {slot: address for (node, slot), address in addresses.items() if node == self._node}
            if self._places.get(id, {}) != places:
                self._places[id] = places
                self._evaluate_applications(id)
        for known in (self._told, self._places):
            for id in known.keys() - self._deployments.keys():
                del known[id]
        if not self._is_asking and self._missing():
            self._ask(self._clock.now)

    def _evaluate_applications(self, network: DeploymentId) -> None:
        for id, deployment in self._deployments.items():
            if any(self._enrolment.id_of(one.external_name) == network for one in deployment.state.shared):
                self._evaluate(id)

    def _missing(self) -> dict[DeploymentId, str]:
        """The networks that containers here have to get into, and whose documents are not here, with their keys."""
        return {id: network.key for id, network, _ in self._guests() if id not in self._deployments}

    def _ask(self, now: float) -> None:
        """Ask some of those that hold the missing documents to be let in, others each time."""
        missing = self._missing()
        self._is_asking = bool(missing)
        if not missing:
            return
        self._asks += 1
        for id, key in sorted(missing.items()):
            ask_to_be_let_in(self._node, self._cluster, self._outbox, id, key, self._asks)
        self._clock.after(ASK_AGAIN_S, self._ask)


def ask_to_be_let_in(
    here: NodeId, cluster: Cluster, outbox: Outbox, id: DeploymentId, instance: str, turn: int
) -> None:
    """Show some holders of a document that this node knows its ``instance``; others with each ``turn``."""
    holders = [node for node in cluster.responsible(id) if node in cluster.alive]
    first = turn * ASKED_MAX % max(1, len(holders))
    for node in (holders[first:] + holders[:first])[:ASKED_MAX]:
        outbox.send(node, OrphanQuery(id, (), (proof_of_instance(instance, here, node),)))
