"""Connect this node's applications to networks that several applications share (external networks in Compose).

A shared network is a deployment without services. Its document is held by the nodes with containers on it, and by a few
more. An application's spec contains the network's instance id, which only authorized operators know. The application's
members gain access by proving that they know this id (``deployments.membership_proofs``).
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import replace

from gary.core.clock import Clock, DelayedCall
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.membership_proofs import proof_of_instance
from gary.core.deployments.documents.state import State
from gary.core.deployments.networks.addresses import SharedEndpoint, shared_slot
from gary.core.deployments.networks.network_services import guests
from gary.core.deployments.networks.network_shares import Shared, SharedNetwork, split_key
from gary.core.messaging.messages import OrphanQuery
from gary.core.messaging.outbox import Outbox
from gary.core.nodes.cluster import Cluster
from gary.core.storage.enrolment import Enrolment
from gary.model.identity import DeploymentId, NodeId, Slot
from gary.spec import DEFAULT_NETWORK, Network

ASK_AGAIN_S = 1.0
ASKED_MAX = 3

_Guest = tuple[DeploymentId, str, SharedEndpoint]
"""A local container in a shared network, after the network's id and the instance id in the application's spec."""


class SharedNetworks:
    """The link between this node's applications and the shared networks that they use.

    ``deployments`` is a live view of this node's deployments. ``evaluate`` schedules one of them to be reconciled.
    """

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
        self._cluster = cluster
        self._enrolment = enrolment
        self._outbox = outbox
        self._deployments = deployments
        self._evaluate = evaluate
        self._reported_endpoints: dict[DeploymentId, Mapping[Slot, SharedEndpoint]] = {}
        """The local containers that were last reported to each network."""
        self._reported_addresses: dict[DeploymentId, Mapping[Slot, str]] = {}
        """The local addresses that were last reported to the applications, by network."""
        self._with_proxy: dict[DeploymentId, bool] = {}
        """Whether each network had a proxy when the applications were last told."""
        self._networks: dict[DeploymentId, SharedNetwork | None] = {}
        """The shared networks on this node, each with the value that ``of`` last returned for it."""
        self._applications: dict[DeploymentId, list[_Guest] | None] = {}
        """The applications that use a shared network, each with its local containers; None if they are outdated."""
        self._revision = cluster.revision
        self._asks = 0
        self._next_ask = DelayedCall(clock, ASK_AGAIN_S, self._ask)

    def of(self, state: State) -> Shared:
        """Return an application's shared networks that are known on this node, by their names in the application."""
        found = {network.name: self._held(network) for network in state.network.shared}
        return {name: network for name, network in found.items() if network is not None}

    def _held(self, network: Network) -> SharedNetwork | None:
        """Return the shared network, or None if this node lacks it or has a different network with the same name."""
        id = self._enrolment.id_of(network.external_name)
        deployment = self._deployments.get(id)
        if deployment is None or not deployment.state.is_network or network.key not in deployment.state.instances:
            return None
        held = self._networks.get(id)
        if held is None or held.state is not deployment.state:
            held = self._networks[id] = SharedNetwork(id, deployment.state)
        return held

    def look_soon(self, id: DeploymentId) -> None:
        """Note whether the deployment, which may have changed, is or uses a shared network."""
        deployment = self._deployments.get(id)
        if deployment is not None and deployment.state.is_network:
            self._networks.setdefault(id, None)
        if deployment is not None and (deployment.local_state.has_shared_networks or id in self._applications):
            self._applications[id] = None

    def guests(self, network: DeploymentId) -> tuple[SharedEndpoint, ...]:
        """Return the containers on this host that are attached to ``network``, or are about to be."""
        state = self._deployments[network].state
        local = tuple(guest for id, key, guest in self._guests() if id == network and key in state.instances)
        if state.network.has_proxy or any(guest.is_proxy for guest in local):
            return local
        # Labels can hold password hashes, so only a proxy's presence discloses them. Those that are already recorded
        # stay, so that a proxy that moves to another host finds them.
        recorded = {guest.slot: guest.routing for guest in state.guests if guest.node == self._node}
        return tuple(each if each.routing == recorded.get(each.slot) else replace(each, routing=None) for each in local)

    def _guests(self) -> list[_Guest]:
        """Return every container on this host that uses a shared network."""
        if self._revision != self._cluster.revision:
            self._revision, self._applications = self._cluster.revision, dict.fromkeys(self._applications)
        found: list[_Guest] = []
        for id, known in sorted(self._applications.items()):
            if id not in self._deployments:
                del self._applications[id]
            elif known is None:
                found += self._list_guests(self._deployments[id])
            else:
                found += known
        return found

    def _list_guests(self, deployment: Deployment) -> list[_Guest]:
        state = deployment.network_state
        slots = deployment.local_slots.slots_here(state)
        found = self._applications[deployment.id] = [
            (self._enrolment.id_of(network.external_name), network.key, replace(guest, is_preview=bool(state.creator)))
            for network, guest in guests(deployment.id, state, deployment.view(), slots)
        ]
        return found

    def consider(self) -> None:
        """Update each shared network's list of local containers, and pass their addresses to the applications."""
        for id in sorted(self._networks):
            if id not in self._deployments or not self._deployments[id].state.is_network:
                del self._networks[id]
                continue
            state = self._deployments[id].state
            present = {guest.slot: guest for guest in self.guests(id)}
            if self._reported_endpoints.get(id, {}) != present:
                self._reported_endpoints[id] = present
                self._evaluate(id)
            addresses = state.network.allocation.addresses(DEFAULT_NETWORK)
            local_addresses = {slot: address for (node, slot), address in addresses.items() if node == self._node}
            changed = self._reported_addresses.get(id, {}).items() ^ local_addresses.items()
            if changed:
                self._reported_addresses[id] = local_addresses
                self._evaluate_applications({split_key(slot)[0] for slot, _ in changed})
            if self._with_proxy.setdefault(id, state.network.has_proxy) != state.network.has_proxy:
                self._with_proxy[id] = state.network.has_proxy
                self._evaluate_applications({split_key(slot)[0] for slot in present})
        for known in (self._reported_endpoints, self._reported_addresses, self._with_proxy):
            for id in known.keys() - self._deployments.keys():
                del known[id]
        if not self._next_ask.is_scheduled:
            self._ask()

    def _evaluate_applications(self, prefixes: set[str]) -> None:
        for id in sorted(self._applications):
            if shared_slot(id, "") in prefixes:
                self._evaluate(id)

    def _missing(self) -> dict[DeploymentId, str]:
        """Return the access key, by id, of each shared network that local containers need but this node lacks."""
        return {id: key for id, key, _ in self._guests() if id not in self._deployments}

    def _ask(self) -> None:
        """Request access to the missing shared networks from some of their members, and retry with others later."""
        missing = self._missing()
        if not missing:
            return
        self._asks += 1
        for id, key in sorted(missing.items()):
            request_access(self._node, self._cluster, self._outbox, id, key, self._asks)
        self._next_ask.schedule()


def request_access(here: NodeId, cluster: Cluster, outbox: Outbox, id: DeploymentId, instance: str, turn: int) -> None:
    """Request access to the shared network or secret ``id`` by proving knowledge of its ``instance`` id.

    Each ``turn`` sends the request to different members.
    """
    holders = [node for node in cluster.responsible(id) if node in cluster.alive]
    first = turn * ASKED_MAX % max(1, len(holders))
    for node in (holders[first:] + holders[:first])[:ASKED_MAX]:
        outbox.send(node, OrphanQuery(id, (), (proof_of_instance(instance, here, node),)))
