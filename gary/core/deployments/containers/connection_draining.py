"""Connection draining: take a container out of service before a planned stop.

The container's promise has moved on or was withdrawn, so DNS names, service addresses and ingress ports no longer lead
to it. Hosts need time to apply that. The stop signal is delayed until all live members have received the change, this
host has updated its firewall rules and handed over its floating addresses, and then for the *drain time*. That ends
early once every host confirms that it has applied the change, and that none of its clients still uses the container.
There is no delay if no other replica is serving, because that would only lengthen the outage.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass

from gary.core.batching import MANY_PEERS
from gary.core.deployments.documents.document_store import DocumentStore
from gary.core.deployments.documents.document_sync import DocumentSync
from gary.core.deployments.documents.state import State
from gary.core.deployments.networks.address_keys import may_overlap
from gary.core.deployments.networks.attachments import is_attached
from gary.core.deployments.networks.traffic_targets import reachable, serves
from gary.core.deployments.next_evaluation import WakeUp
from gary.core.deployments.node_interface import MemberNode
from gary.core.deployments.scheduling.assignment import current_slots, live_members
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.model.errors import CommandError
from gary.model.identity import DeploymentId, NodeId, Slot, service_of
from gary.network.cluster_socket.base import is_sticky
from gary.protocol import operations as ops
from gary.runtime.base import Container, ContainerState, Health
from gary.spec import EndpointMode

DRAIN_S = 2.0
"""How long a container keeps running once all members know of its stop, so load balancers and DNS caches drop it."""
OVERLAP_DRAIN_S = 5.0
"""The drain time if the replacement already serves. No replica is missing, so requests get longer to finish."""
PROXY_DRAIN_S = 5.0
"""The drain time if a proxy may send traffic to the container's own address. Traefik delays changes by up to 2 s."""
STICKY_DRAIN_S = 20.0
"""That time for a sticky service. Traefik's Swarm provider also polls for the replicas, every 15 s."""
HEARING_S_MAX = 10.0
"""How long to wait for live members to acknowledge that a container was taken out of service."""
ADDRESS_S_MAX = 30.0
"""That wait if another node must first take a floating address, which may need a request to a provider."""
LOOK_AGAIN_S = 0.25
"""How often to check the waits that may not report their end, such as those for shared networks and addresses."""
CLIENT_CHECKS_S = (0.0, 0.1, 0.2, 0.4)
"""The pauses before each search for clients. Connections that outlast them get the whole drain time."""

Wait = Callable[[], bool]
"""A function that returns whether an awaited event has happened."""


@dataclass(slots=True)
class _Drain:
    """The progress of draining one container.

    ``waits``: the pending acknowledgements, which time out at ``until_s``. Once all have arrived, ``waits`` is empty
    and ``until_s`` is the end of the drain time, ``duration_s``. ``awaits_clients``: the hosts are still to be asked.
    """

    waits: Sequence[Wait]
    until_s: float
    duration_s: float
    awaits_clients: bool

    def next_check_s(self, now: float) -> float | None:
        """Return when to check this drain again, or None if the container may be stopped now."""
        if self.waits and now >= self.until_s:
            return None
        if self.waits and all(is_over() for is_over in self.waits):
            self.waits, self.until_s = (), now + self.duration_s
        if self.waits:
            return now + LOOK_AGAIN_S
        return self.until_s if now < self.until_s else None


class Drains:
    """Delays the stops of one deployment's containers until their traffic has drained. An agent restart resets this.

    ``network_state()``: the state from which this host's networks are configured.
    """

    def __init__(
        self,
        id: DeploymentId,
        here: MemberNode,
        store: DocumentStore,
        sync: DocumentSync,
        view: Callable[[], ClusterView],
        network_state: Callable[[], State],
    ) -> None:
        self._id = id
        self._node = here
        self._store = store
        self._sync = sync
        self._view = view
        self._network_state = network_state
        self._drains: dict[str, _Drain] = {}

    def draining(
        self, state: State, view: ClusterView, surplus: Iterable[Container], now: float, wake_up: WakeUp
    ) -> list[Container]:
        """Return those of the ``surplus`` containers that are still draining and must not be stopped yet."""
        former, self._drains = self._drains, {}
        found = []
        for container in filter(may_have_traffic, surplus):
            drain = former.get(container.id)
            duration_s = _duration_s(state, view, container)
            if drain is None and duration_s:
                has_proxy = self._has_proxy()
                duration_s = max(duration_s, _proxy_drain_s(state, container)) if has_proxy else duration_s
                until_s = now + (ADDRESS_S_MAX if state.address_users else HEARING_S_MAX)
                drain = _Drain(
                    self._announce(until_s), until_s, duration_s, not has_proxy and _is_tracked(state, container)
                )
            if drain is None:
                continue
            self._drains[container.id] = drain
            if duration_s and (check_s := drain.next_check_s(now)) is not None:
                wake_up.by(check_s)
                found.append(container)
        if due := [each for each in self._drains.values() if each.awaits_clients and not each.waits]:
            for drain in due:
                drain.awaits_clients = False
            self._node.tasks.start(self._end_without_clients(due))
        return found

    async def _end_without_clients(self, drains: Sequence[_Drain]) -> None:
        here = self._node
        for pause_s in CLIENT_CHECKS_S:
            await here.tasks.sleep(pause_s)
            if self._id not in here.deployments:
                return
            if not await self._has_clients():
                for drain in drains:
                    drain.until_s = here.clock.now
                if self._id in here.deployments:
                    here.evaluate_changes(self._id)
                return

    async def _has_clients(self) -> bool:
        """Ask the members of the application and of its shared networks. One that does not answer may have some."""
        here, awaited = self._node, self._view().awaited
        shared = here.networks.shared(self._network_state()).values()
        states = {self._id: self._store.state} | {network.id: network.state for network in shared}
        members = ((node, id) for id, state in states.items() for node in sorted(state.members))
        asked = [(node, id) for node, id in members if node in here.cluster.alive or node in awaited]

        async def ask(node: NodeId, id: DeploymentId) -> bool:
            try:
                reply = await here.tasks.call(node, ops.FIND_CLIENTS, {"deployment": id}, DRAIN_S)
            except CommandError:
                return True
            return not isinstance(reply, dict) or reply.get("has_clients") is not False

        if len(asked) > MANY_PEERS or await ask(here.node, self._id):
            return True
        others = {each: ask(*each) for each in asked if each != (here.node, self._id)}
        return any((await here.tasks.all_of(others)).values())

    def _announce(self, until_s: float) -> Sequence[Wait]:
        """Return functions that tell whether all hosts have this node's changes. They count until ``until_s``."""
        self._node.networks.look_soon(self._id)  # Shared networks must learn which containers are about to stop.
        replicated = self.when_replicated(until_s, then=lambda: self._node.evaluate_changes(self._id))
        if self._sync.uses_relays:
            self._sync.ask_for_acknowledgements(self._node.clock.now)
        waits = replicated, *self._node.networks.announce(self._id, self._network_state(), until_s)
        return *waits, lambda: not self._node.addresses.is_handing_over(self._id)

    def _has_proxy(self) -> bool:
        """Whether a cluster socket may list the deployment's containers."""
        shared = self._node.networks.shared(self._network_state()).values()
        return self._store.state.network.has_proxy or any(network.state.network.has_proxy for network in shared)

    def when_replicated(self, until_s: float, then: Callable[[], None] = lambda: None) -> Wait:
        """Return a function that tells whether all live members have stored the current document.

        The wait is abandoned at ``until_s``. ``then`` is called whenever a part of it ends.
        """

        def enough() -> int:
            view = self._view()
            return len(set(live_members(self._store.state, view)) - view.unwritable)

        def give_up(now: float) -> None:
            for wait in waits:
                wait.cancel()

        waits = [self._sync.durable(head, enough) for head in sorted(self._store.document.replica.heads())]
        for wait in waits:
            wait.listen(then)
        self._node.clock.after(until_s - self._node.clock.now, give_up)
        self._sync.check_waiting()
        return lambda: all(wait.is_done and wait.error is None for wait in waits)


def may_have_traffic(container: Container) -> bool:
    is_well = container.health in (Health.NONE, Health.HEALTHY) and not container.is_paused
    return container.state is ContainerState.RUNNING and is_well


def _duration_s(state: State, view: ClusterView, container: Container) -> float:
    """Return how long ``container`` must drain before it is stopped; 0 if it needs no draining."""
    slot = container.labels.slot
    own = state.promise(view.node, slot)
    if own is not None and serves(own):
        service = state.versions.promised(own)
        return OVERLAP_DRAIN_S if service is not None and may_overlap(service) else 0.0
    service = state.service(slot)
    if not is_attached(container) and not (service and service.floating_addresses):
        return 0.0  # Gary sends it no traffic.
    replicas = (other for other in current_slots(state, view) if service_of(other) == service_of(slot))
    return DRAIN_S if any(_is_served(state, view, other) for other in replicas) else 0.0


def _is_tracked(state: State, container: Container) -> bool:
    """Whether clients normally reach the container by a virtual IP or an ingress port, which the routers control."""
    service = state.services.get(service_of(container.labels.slot))
    return service is not None and service.endpoint_mode is EndpointMode.VIP and not state.address_users


def _proxy_drain_s(state: State, container: Container) -> float:
    service = state.services.get(service_of(container.labels.slot))
    return STICKY_DRAIN_S if service is not None and is_sticky(service.service_labels) else PROXY_DRAIN_S


def _is_served(state: State, view: ClusterView, slot: Slot) -> bool:
    promise = reachable(state, view, slot)
    return promise is not None and serves(promise)
