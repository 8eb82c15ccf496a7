"""Reconcile this host's private networks: compute the desired configuration, and apply it whenever it changes.

Container addresses come from the deployments' documents. Host addresses and liveness come from gossip.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import lru_cache, partial
from ipaddress import IPv4Network

from gary.core.access.trust.keys import wireguard_public
from gary.core.batching import Batching, pause_for_peers_s
from gary.core.clock import Clock
from gary.core.deployments.containers.connection_draining import Wait
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.state import State
from gary.core.deployments.networks.address_allocation import is_occupied
from gary.core.deployments.networks.address_claims import ingress_network
from gary.core.deployments.networks.addresses import SharedEndpoint
from gary.core.deployments.networks.host_networks import network_id
from gary.core.deployments.networks.network_shares import Shared
from gary.core.deployments.networks.range_set import RangeSet
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.events import EventLog
from gary.core.host.conditions import Conditions
from gary.core.host.engines import Engines
from gary.core.io.io_requests import AnswerNames, ApplyNetwork, IoFailure, IoRequests, ListRoutes, TakenPorts
from gary.core.networks.cluster_sockets import ClusterSockets
from gary.core.networks.lost_peers import LostPeers
from gary.core.networks.network_cache import Combined, NetworkCache, combined_networks
from gary.core.networks.path_repairs import Route, routes
from gary.core.networks.paths import Paths, probe_address
from gary.core.networks.shared_networks import SharedNetworks
from gary.core.networks.silent_peers import SilentPeers
from gary.core.nodes.advertising import Settings
from gary.core.nodes.cluster import Cluster
from gary.core.tasks import Future
from gary.model.identity import DeploymentId, NodeId, service_of
from gary.network.base import Peer, PrivateNetwork, Taken, Wanted
from gary.runtime.base import Attachment
from gary.spec import DEFAULT_NETWORK, RuntimeName, Service
from gary.spec.domains import PROXY_NETWORK
from gary.spec.networks import PRIVATE
from gossip import Swim

RETRY_S = 5.0
STARTUP_WAIT_S = 10.0
"""For up to this long after startup, the agent only serves DNS while it waits for the profiles of its peers."""
LOOK_AGAIN_S = 0.5
REPAIR_S = 60.0
"""How often the configuration is applied again, in case another program has changed it or flushed the firewall."""


class Networking:
    """The reconciler for this host's private networks.

    ``are_on``: this host supports private networks. ``failure``: the last error in applying them, or empty. ``space``:
    the address pool for new networks. ``evaluate`` schedules a deployment to be reconciled.
    """

    def __init__(
        self,
        clock: Clock,
        conditions: Conditions,
        cluster: Cluster,
        swim: Swim,
        questions: IoRequests,
        events: EventLog,
        deployments: Mapping[DeploymentId, Deployment],
        settings: Settings,
        shared_networks: SharedNetworks,
        engines: Engines,
        evaluate: Callable[[DeploymentId], None],
        is_leaving: Callable[[], bool],
    ) -> None:
        self.are_on = settings.tunnel_port > 0
        self.mtu = settings.network_mtu
        self.space: IPv4Network = settings.network_range
        self.failure = ""
        self._clock = clock
        self._conditions = conditions
        self._cluster = cluster
        self._swim = swim
        self._questions = questions
        self._events = events
        self._deployments = deployments
        self._shared = shared_networks
        self._engines = engines
        self._evaluate = evaluate
        self._is_leaving = is_leaving
        self._cache = NetworkCache(swim.node, cluster, deployments, shared_networks.of)
        self._sockets = ClusterSockets(swim.node, clock, questions, events, engines, deployments, self._cache, evaluate)
        self._silent = SilentPeers(
            clock,
            cluster,
            conditions,
            questions,
            lambda: self._last.networks,
            self._tunnel_to,
            self._peer_changed,
        )
        self._paths = Paths(swim.node, self.mtu, clock, cluster, conditions, questions, events, self._silent)
        self._last = Combined((), {})
        """The networks and their nodes when the configuration was last computed."""
        self._tunnels: Mapping[NodeId, Peer] = {}
        self._batching = Batching(clock)
        self._lost = LostPeers(clock, self._look_again)
        self._is_watching = False
        self._taken: Sequence[Taken] = ()
        """The private IP ranges in use on this host. Other hosts and Compose files may choose any private range."""
        self._routes = RangeSet()
        """The same ranges, each owned by the id of its network."""
        self._peer_addresses = 0, RangeSet()
        """The number of known nodes, and their addresses. These are read again whenever the routes are."""
        self._inspect_error = ""
        """The error from the last attempt to list this host's routes, or empty."""
        self._applied: Wanted | None = Wanted()
        """The configuration that was last applied, or None if it must be applied again."""
        self._dns_networks: tuple[PrivateNetwork, ...] = ()
        """The networks for which DNS was set up during startup, before the full configuration was known."""
        self._deployments_with_networks: set[DeploymentId] = set()
        """The deployments that may have network resources on this host."""
        self._changed: set[DeploymentId] = set()
        """The deployments that may have claimed a subnet since they were last checked."""
        self._connected: set[tuple[str, str, bool]] = set()
        """The network and address of each container in the last applied configuration."""
        self._enclosed: set[str] = set()
        """The addresses of previews that this configuration isolates in the proxy's network."""
        self._present: set[str] = set()
        """The ids of the networks in the last applied configuration."""
        self._waiting: set[DeploymentId] = set()
        """The deployments that wait for a network to be set up or removed."""
        self._taken_ports: set[tuple[str, int]] = set()
        self._blocked_ports: dict[DeploymentId, set[tuple[str, int]]] = {}
        """The ingress ports that this host cannot forward, because it uses their network's range for something else."""
        self._revision = 0
        """How many times the desired configuration has been computed."""
        self._awaiting: list[tuple[int, Future[None]]] = []
        """The results of ``refresh``, each with the last revision that is too old for it."""
        self._has_applied = self._stays_ready = False
        self._is_due = False
        self._is_busy = False
        """True while a request is in progress, or while waiting for the profiles of peers."""

    def occupied(self, deployment: DeploymentId) -> Collection[IPv4Network]:
        own = (network_id(deployment, network) for network in self._deployments[deployment].network_state.network.own)
        return self._cache.ranges().plus(self._routes).plus(self.peer_addresses()).without((deployment, *own))

    def peer_addresses(self) -> RangeSet:
        """Return the peers' addresses in ``space``. A network there would hide a peer behind the default route."""
        if self._peer_addresses[0] != self._swim.known:
            found = (_ipv4_of(member.address) for member in self._swim.members() if member.status.live)
            self._peer_addresses = self._swim.known, RangeSet.of(ip for ip in found if ip and ip[0] in self.space)
        return self._peer_addresses[1]

    def list_routes(self) -> None:
        self._peer_addresses = 0, RangeSet()
        self._questions.ask(ListRoutes(), self._on_routes, self._on_routes_error)

    def _watch_routes(self, now: float) -> None:
        self._clock.after(REPAIR_S, self._watch_routes)
        self.list_routes()

    def _on_routes(self, all_taken: Sequence[Taken]) -> None:
        taken, self._inspect_error = [route for route in all_taken if any(map(route.addresses.overlaps, PRIVATE))], ""
        changed, self._taken = set(taken) ^ set(self._taken), taken
        self._routes = RangeSet.owned((route.addresses, route.network) for route in taken)
        changed_routes = RangeSet.owned((route.addresses, route.network) for route in changed)
        for id in self._deployments if changed else ():
            if self._depends_on_routes(id, changed_routes):
                self._evaluate(id)

    def _depends_on_routes(self, id: DeploymentId, routes: RangeSet) -> bool:
        """Whether ``routes`` overlap the deployment's networks without being theirs, or a network has no range yet."""
        state = self._deployments[id].network_state
        ranges, own = state.network.allocation.ranges, {network_id(id, network) for network in state.network.own}
        if state.network.shared or any(network not in ranges for network in state.network.own):
            return True
        return any(map(routes.without(own).overlaps, ranges.values()))

    def _on_routes_error(self, failure: str) -> None:
        if failure != self._inspect_error:
            self._inspect_error = failure
            self._events.tell("network", f"cannot list this host's network routes: {failure}")

    def lacking(self, nodes: Iterable[NodeId]) -> Collection[NodeId]:
        return {node for node in nodes if not self._has_networks(node)}

    def _has_networks(self, node: NodeId) -> bool:
        if node == self._swim.node:
            return self.are_on
        profile = self._cluster.profile(node)
        return profile is not None and profile.tunnel_port > 0

    def _tunnel_to(self, node: NodeId) -> Peer | None:
        return self._tunnels.get(node) if node in self._last.subnets else None

    def _peer_changed(self, node: NodeId) -> None:
        for id, deployment in self._deployments.items():
            if node in deployment.state.members:
                self._evaluate(id)

    def shared(self, state: State) -> Shared:
        return self._shared.of(state)

    def guests(self, network: DeploymentId) -> Collection[SharedEndpoint]:
        return self._shared.guests(network)

    def check(self, deployment: DeploymentId, attachments: Sequence[Attachment], *, is_isolated: bool) -> bool:
        is_ready = all((each.network, each.address, is_isolated) in self._connected for each in attachments)
        if is_ready and (state := self._deployments[deployment].state).creator:
            shared = (each for each in self.shared(state).values() if each.state.name == PROXY_NETWORK)
            ids = {network_id(each.id, DEFAULT_NETWORK) for each in shared}
            is_ready = all(each.address in self._enclosed for each in attachments if each.network in ids)
        if not is_ready:
            self._waiting.add(deployment)
        return is_ready

    def are_gone(self, deployment: DeploymentId, networks: Iterable[str]) -> bool:
        are_gone = self._present.isdisjoint(network_id(deployment, network) for network in networks)
        if not are_gone:
            self._waiting.add(deployment)
        return are_gone

    def socket_identity(self, deployment: DeploymentId, service: Service) -> str | IoFailure:
        return self._sockets.identity(deployment, service)

    def announce(self, id: DeploymentId, state: State, until_s: float) -> Sequence[Wait]:
        if not self.are_on:
            return ()
        applied = self.refresh(id)
        applied.listen(lambda: self._evaluate(id) if id in self._deployments else None)
        waits: list[Wait] = [lambda: applied.is_done]
        for network in self.shared(state).values():
            deployment = self._deployments[network.id]
            deployment.evaluate(self._clock.now)  # This records which local containers are healthy.
            waits.append(deployment.when_replicated(until_s))
        return waits

    def refresh(self, deployment: DeploymentId) -> Future[None]:
        """Wait until this host has tried to apply the deployment's present state. Networks must be on."""
        self.look_soon(deployment)
        self._awaiting.append((self._revision, applied := Future[None]()))
        return applied

    def look_soon(self, deployment: DeploymentId) -> None:
        """Mark the network configuration to be computed again, because ``deployment`` or its peers may have changed."""
        self._cache.invalidate(deployment)
        if self.are_on:
            self._changed.add(deployment)
        self._shared.look_soon(deployment)
        self._is_due = True

    def consider(self) -> None:
        """Apply the desired network configuration to this host if it has changed."""
        if self.are_on and not self._is_watching:
            self._is_watching = True
            self._watch_routes(self._clock.now)
            self._paths.watch()
        self._silent.consider(self._last.subnets)
        if not self.are_on or self._is_busy:
            return
        self._track_deployments()
        if self._should_stay_ready() != self._stays_ready:
            self._stays_ready, self._is_due = not self._stays_ready, True
        if not self._is_due and not self._paths.is_due:
            return
        if self._is_starting_up():
            self._serve_dns()
            return
        if not self._waiting and self._batching.defer():
            return
        self._is_due = False
        self._revision += 1
        self._last = self._cache.combined()
        self._batching.pause(pause_for_peers_s(len(self._last.subnets)))
        if self._paths.assess(self._last.subnets):
            self._applied = None  # The cause of a newly broken path may be on this host, where a repair removes it.
        hosts = self._last.subnets
        is_cut_off = 2 * sum(node in self._cluster.alive for node in hosts) < len(hosts)
        self._lost.note(list(filter(self._is_lost, hosts)), is_cut_off=is_cut_off)
        repaired = self._repaired_routes()
        self._paths.publish({route.node for route in repaired if route.via == route.node})
        self._tunnels = self.peers()
        wanted = self._wanted(repaired)
        if wanted == self._applied:
            self._note_applied()
        else:
            self._is_busy = self._has_applied = True
            applied, failed = partial(self._on_applied, wanted), partial(self._finish_apply, wanted, RETRY_S)
            self._questions.ask(ApplyNetwork(wanted), applied, failed)
        self._sockets.consider()

    def _should_stay_ready(self) -> bool:
        """Whether to have the router even without networks, so that a cluster's first deploy need not wait for it.

        Containers from before a loss of the agent's state may still use the router as it is.
        """
        if self._swim.known < 2 or self._is_leaving():
            return False
        if self._stays_ready:
            return True
        return RuntimeName.DOCKER in self._engines.answering() and (self._has_applied or not self._engines.containers())

    def _track_deployments(self) -> None:
        """Track which deployments have networks on this host, and clean up after those that are gone.

        An engine removes a network only after its last container, which may outlast the deployment's document.
        """
        dropped = self._deployments_with_networks - self._deployments.keys()
        gone = {id for id in dropped if not self._engines.containers(id)}
        if gone and not self._engines.away():  # An unreachable engine may still have such a container.
            self._deployments_with_networks -= gone
            self._applied, self._is_due = None, True
        changed, self._changed = self._changed, set()
        for id in changed - self._deployments_with_networks:
            held = self._deployments.get(id)
            if held is not None and any(claim.node == self._swim.node for claim in held.state.subnets):
                self._deployments_with_networks.add(id)
        if changed or any(id not in self._deployments for id in self._blocked_ports):
            ids = (id for id in (*changed, *self._blocked_ports) if id in self._deployments)
            self._blocked_ports = {id: ports for id in ids if (ports := set(self._find_blocked_ports(id)))}
            self._publish_ports()

    def _find_blocked_ports(self, id: DeploymentId) -> Iterator[tuple[str, int]]:
        deployment = self._deployments[id]
        state = deployment.state
        for service in (each for each in state.services.values() if each.ingress):
            network = ingress_network(state, deployment.view(), service)
            is_outside = (
                network in state.network.allocation.ranges
                and self._swim.node not in state.network.allocation.subnets(network)
            )
            if is_outside and is_occupied(state.network.allocation.ranges[network], self.occupied(id)):
                yield from ((port.protocol, port.host) for port in service.ingress if port.host is not None)

    def _publish_ports(self) -> None:
        self._paths.publish_ports(sorted(self._taken_ports.union(*self._blocked_ports.values())))

    def _is_starting_up(self) -> bool:
        """Whether the agent has just started and still lacks the peer data to configure networks.

        Applying an incomplete configuration would disconnect running containers from each other.
        """
        if self._has_applied or not self._cluster.is_starting(self._clock.now, STARTUP_WAIT_S):
            return False
        if not all(deployment.sync.is_synced for deployment in self._deployments.values()):
            return True
        return any(self._cluster.profile(node) is None for node in self._subnets())

    def _serve_dns(self) -> None:
        """Serve DNS from the stored deployment state during startup, and check again soon."""
        self._is_busy = True
        held = (deployment for _, deployment in sorted(self._deployments.items()))
        networks = combined_networks(self._cache.compute(each, partial(self._optimistic_view, each)) for each in held)
        if networks == self._dns_networks:
            self._wait(None)
        else:
            self._dns_networks, self._applied = networks, None
            self._questions.ask(AnswerNames(networks), self._wait, self._on_dns_error)

    def _optimistic_view(self, deployment: Deployment) -> ClusterView:
        """Return a cluster view which assumes that peers not yet contacted since startup still run their replicas.

        This is not assumed after a reboot of this host, because the peers may have lost power too.
        """
        state, view = deployment.network_state, deployment.view()
        if view.host_epoch(view.node) == view.alive[view.node]:
            return view
        unheard = {node for node in state.members if self._is_unheard(node)}
        eligible = {service: set(nodes) for service, nodes in view.eligible.items()}
        for slot, promises in state.active_promises.items():
            if service_of(slot) in eligible:
                eligible[service_of(slot)].update(promise.node for promise in promises)
        everywhere = {service: tuple(sorted(nodes)) for service, nodes in eligible.items()}
        return replace(view, awaited=view.awaited | unheard, eligible=everywhere)

    def _is_unheard(self, node: NodeId) -> bool:
        """Whether ``node`` has not published its profile since this agent started, but is not known to be down."""
        cluster = self._cluster
        if (
            node == self._swim.node
            or cluster.profile(node) is not None
            or node in cluster.left
            or cluster.is_silent(node)
        ):
            return False
        return cluster.is_starting(cluster.missing_since(node), STARTUP_WAIT_S)

    def _on_dns_error(self, failure: str) -> None:
        self._events.tell("network", f"cannot serve DNS for containers yet: {failure}")
        self._wait(None)

    def _wait(self, _: None) -> None:
        self._clock.after(LOOK_AGAIN_S, self._end_wait)

    def _end_wait(self, now: float) -> None:
        self._is_busy = False

    def _on_applied(self, wanted: Wanted, taken: TakenPorts | None) -> None:
        if taken is None:
            self._finish_apply(wanted, REPAIR_S, "")
        else:
            self._finish_apply(wanted, RETRY_S, taken.reason, taken.ports)

    def _finish_apply(
        self, wanted: Wanted, again_s: float, failure: str, taken: Sequence[tuple[str, int]] = ()
    ) -> None:
        """Record the outcome of applying the network configuration, and schedule applying it again in ``again_s``."""
        self._is_busy, self._applied = False, wanted
        # After a failure, the rules that isolate a network may be missing. Taken ports do not affect them.
        is_filtered = bool(taken) or not failure
        usable = (network for network in wanted.networks if is_filtered or not network.is_isolated)
        self._enclosed = {address for network in wanted.networks if is_filtered for address in network.enclosed}
        self._connected = {(each.id, client.address, each.is_isolated) for each in usable for client in each.clients}
        self._present = {network.id for network in wanted.networks}
        waiting, self._waiting = self._waiting, set()
        for id in sorted(waiting & self._deployments.keys()):
            self._evaluate(id)
        users = Counter((*taken, *((to.protocol, to.host_port) for each in wanted.networks for to in each.ingress)))
        self._taken_ports = {port for port, count in users.items() if count > 1}
        self._publish_ports()
        if failure != self.failure:
            self.failure = failure
            self._events.tell("network", failure or "the private networks are configured correctly again")
        self._note_applied()
        if wanted.networks or wanted.peers or failure:
            self._clock.after(again_s, partial(self._reapply, wanted))

    def _note_applied(self) -> None:
        awaiting, self._awaiting = self._awaiting, [each for each in self._awaiting if each[0] >= self._revision]
        for revision, applied in awaiting:
            if revision < self._revision:
                applied.set()

    def _reapply(self, applied: Wanted, now: float) -> None:
        if applied is self._applied:
            self._applied, self._is_due = None, True

    def _repaired_routes(self) -> Sequence[Route]:
        """Return the routes to all peers' subnets, or none while no node reports a bad path."""
        if not self._paths.reports:
            return ()
        networks = (hosts for part in self._cache.parts().values() for hosts in part.hosts)
        return routes(self._swim.node, networks, self._paths.reports, self._paths.probed)

    def _wanted(self, repaired: Sequence[Route]) -> Wanted:
        peers, unheard = dict(self._tunnels), list[str]()
        for node in filter(self._is_unheard, self._subnets()):
            unheard += (*self._subnets()[node], f"{probe_address(node)}/32")
        for node, peer in peers.items() if repaired else ():
            own = [route for route in repaired if route.via == node]
            mtus = tuple((route.subnet, route.mtu) for route in own if route.mtu)
            peers[node] = replace(peer, subnets=tuple(route.subnet for route in own), mtus=mtus)
        address = probe_address(self._swim.node) if peers or unheard else ""
        return Wanted(self.networks(), tuple(peers.values()), tuple(unheard), address, self._stays_ready)

    def networks(self) -> tuple[PrivateNetwork, ...]:
        """Return the private networks that this host should have."""
        return self._cache.combined().networks

    def peers(self) -> Mapping[NodeId, Peer]:
        """Return the WireGuard peers: the nodes that share a network or probes with this host, sorted by id."""
        subnets = self._subnets()
        peers = {node: self._peer(node, subnets.get(node, ())) for node in sorted({*subnets, *self._paths.probed})}
        return {node: peer for node, peer in peers.items() if peer is not None}

    def _subnets(self) -> Mapping[NodeId, Sequence[str]]:
        return self._cache.combined().subnets

    def _peer(self, node: NodeId, subnets: Collection[str]) -> Peer | None:
        """Return the WireGuard peer for ``node``, or None if it is this node or its tunnel endpoint is unknown."""
        if node == self._swim.node:
            return None
        member, profile = self._swim.member(node), self._cluster.profile(node)
        if member is None or profile is None or not profile.tunnel_port:
            return None
        endpoint = f"{member.address.rpartition(':')[0]}:{profile.tunnel_port}"
        is_lost, is_probed = self._is_lost(node), node in self._paths.probed
        is_awaited = is_lost and self._lost.is_awaited(node) and not self._paths.is_lost(node)
        key = wireguard_public(profile.key)
        return Peer(key, endpoint, tuple(subnets), is_lost, probe_address(node), is_probed, is_awaited=is_awaited)

    def _is_lost(self, node: NodeId) -> bool:
        return (self._cluster.is_silent(node) or self._paths.is_lost(node)) and node not in self._conditions.answering

    def _look_again(self, now: float) -> None:
        self._is_due = True


@lru_cache(8192)
def _ipv4_of(address: str) -> IPv4Network | None:
    try:
        return IPv4Network(address.rpartition(":")[0])
    except ValueError:  # It is a host name, or an IPv6 address.
        return None
