"""The private networks of the deployments here: what this host's network ought to be, asked for whenever that changes.

The addresses stand in the documents (``deployments.networks``). From gossip come the hosts' own addresses, and who of
them is there.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from ipaddress import IPv4Network

from gary.core.advertising import Settings
from gary.core.clock import Clock
from gary.core.cluster import Cluster
from gary.core.deployments.addresses import SharedEndpoint
from gary.core.deployments.cluster_view import ClusterView
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.drains import Wait
from gary.core.deployments.host_networks import Shared, clients, network_id, private_networks
from gary.core.deployments.state import State
from gary.core.engines import Engines
from gary.core.events import EventLog
from gary.core.io_requests import AnswerNames, ApplyNetwork, IoRequests, ListRoutes
from gary.core.shared_networks import SharedNetworks
from gary.core.trust.keys import wireguard_public
from gary.identity import DeploymentId, NodeId, service_of
from gary.network.base import Peer, PrivateNetwork, Taken, Wanted
from gary.runtime.base import Attachment
from gary.spec.networks import PRIVATE
from gossip import Swim

RETRY_S = 5.0
WAKING_S = 10.0
"""So long after its start an agent only answers for names, if others have yet to say who they are."""
LOOK_AGAIN_S = 0.5
REPAIR_S = 60.0
"""How often it is made sure that all is as it was made. Somebody may have flushed the firewall."""


class Networking:
    """``are_on``: this host can have private networks. ``failure``: why they are not as they ought to be; empty: they
    are. ``space``: from where this node draws ranges. ``evaluate``: let a deployment look at its state anew.
    """

    def __init__(
        self,
        clock: Clock,
        cluster: Cluster,
        swim: Swim,
        questions: IoRequests,
        events: EventLog,
        deployments: Mapping[DeploymentId, Deployment],
        settings: Settings,
        shared_networks: SharedNetworks,
        engines: Engines,
        evaluate: Callable[[DeploymentId], None],
    ) -> None:
        self.are_on = settings.tunnel_port > 0
        self.mtu = settings.network_mtu
        self.space: IPv4Network = settings.network_range
        self.failure = ""
        self._clock = clock
        self._cluster = cluster
        self._swim = swim
        self._questions = questions
        self._events = events
        self._deployments = deployments
        self._shared = shared_networks
        self._engines = engines
        self._evaluate = evaluate
        self._is_watching = False
        self._taken: Sequence[Taken] = ()
        """The private addresses that mean something on this host. Other hosts, and files, may choose any of them."""
        self._inspect_error = ""
        """Why that could not be seen last; empty: it could."""
        self._made: Wanted | None = Wanted()
        """What was asked for last; None: it is to be asked for again."""
        self._named: tuple[PrivateNetwork, ...] = ()
        """The networks whose names were to be answered for while it was too early for more."""
        self._tenants: set[DeploymentId] = set()
        """The deployments that may have something in this host's network."""
        self._connected: set[tuple[str, str]] = set()
        """The network and the address of each container that the host's network was last set up for."""
        self._unconnected: set[DeploymentId] = set()
        """The deployments with a container that waits for that."""
        self._looks = 0
        """How often it was worked out what the host's network ought to be."""
        self._applied_looks = 0
        """How many of these the host has carried out, or found nothing to do for."""
        self._is_awake = False
        self._is_due = False
        self._is_busy = False
        """Asking, or waiting until others have said who they are."""

    def occupied(self, deployment: DeploymentId) -> Collection[IPv4Network]:
        others = (other.network_state for id, other in self._deployments.items() if id != deployment)
        ranges = [state.allocation.ranges[network] for state in others for network in self._here(state)]
        own = {network_id(deployment, network) for network in self._deployments[deployment].network_state.networks}
        return [*ranges, *(taken.addresses for taken in self._taken if taken.network not in own)]

    def _see_addresses(self, now: float) -> None:
        self._questions.ask(ListRoutes(), self._saw_addresses, self._saw_no_addresses)

    def _saw_addresses(self, all_taken: Sequence[Taken]) -> None:
        self._clock.after(REPAIR_S, self._see_addresses)
        taken, self._inspect_error = [one for one in all_taken if any(map(one.addresses.overlaps, PRIVATE))], ""
        if taken != self._taken:
            self._taken = taken
            for id in self._deployments:
                self._evaluate(id)

    def _saw_no_addresses(self, failure: str) -> None:
        self._clock.after(REPAIR_S, self._see_addresses)
        if failure != self._inspect_error:
            self._inspect_error = failure
            self._events.tell("network", f"cannot see which addresses this host has routes to: {failure}")

    def _here(self, state: State) -> Iterable[str]:
        """The networks of a deployment that are on this host."""
        return [network for network in state.networks if self._swim.node in state.allocation.subnets(network)]

    def lacking(self, nodes: Iterable[NodeId]) -> Collection[NodeId]:
        profiles = ((node, self._cluster.profile(node)) for node in nodes)
        return {node for node, profile in profiles if profile is None or not profile.tunnel_port}

    def shared(self, state: State) -> Shared:
        return self._shared.of(state)

    def guests(self, network: DeploymentId) -> Collection[SharedEndpoint]:
        return self._shared.guests(network)

    def _peers(self, state: State) -> Mapping[NodeId, Sequence[str]]:
        """The nodes that have parts of a deployment's networks that are here, and those parts."""
        found: dict[NodeId, list[str]] = {}
        for network in self._here(state):
            for node, parts in state.allocation.subnets(network).items():
                found.setdefault(node, []).extend(parts)
        return found

    def check(self, deployment: DeploymentId, attachments: Sequence[Attachment]) -> bool:
        is_ready = all((one.network, one.address) in self._connected for one in attachments)
        if not is_ready:
            self._unconnected.add(deployment)
        return is_ready

    def announce(self, state: State, until_s: float) -> Sequence[Wait]:
        if not self.are_on:
            return ()
        looks = self._looks
        waits: list[Wait] = [lambda: self._applied_looks > looks]
        for network in self.shared(state).values():
            deployment = self._deployments[network.id]
            deployment.evaluate(self._clock.now)  # It states which of the containers here are healthy.
            waits.append(deployment.when_heard(until_s))
        return waits

    def look_soon(self) -> None:
        """Something may have changed of what they say, or of whom they are spread over."""
        self._is_due = True

    def consider(self) -> None:
        """Have the host's network changed if it ought to be another one."""
        if self.are_on and not self._is_watching:
            self._is_watching = True
            self._see_addresses(self._clock.now)
        if not self.are_on or self._is_busy:
            return
        self._follow_tenants()
        if not self._is_due:
            return
        if self._is_waking():
            self._answer_names()
            return
        self._is_due = False
        self._looks += 1
        wanted = self._wanted()
        if wanted == self._made:
            self._applied_looks = self._looks
        else:
            self._is_busy = self._is_awake = True
            shaped, failed = partial(self._shaped, wanted), partial(self._settle, wanted, RETRY_S)
            self._questions.ask(ApplyNetwork(wanted), shaped, failed)

    def _follow_tenants(self) -> None:
        """An engine removes a network only after its last container, which may outlast the document."""
        gone = {id for id in self._tenants if id not in self._deployments and not self._engines.containers(id)}
        if gone and not self._engines.away():  # One that has not answered yet may still have such a container.
            self._tenants -= gone
            self._made, self._is_due = None, True
        if self._is_due:
            for id in self._deployments.keys() - self._tenants:
                if any(claim.node == self._swim.node for claim in self._deployments[id].state.subnets):
                    self._tenants.add(id)

    def _is_waking(self) -> bool:
        """Whether it is too early to know. Containers that were there before this agent would lose each other."""
        if self._is_awake or not self._cluster.is_starting(self._clock.now, WAKING_S):
            return False
        held = self._deployments.values()
        return any(
            not deployment.replication.is_synced
            or any(self._cluster.profile(node) is None for node in self._peers(deployment.state))
            for deployment in held
        )

    def _answer_names(self) -> None:
        """Have names answered by what the documents say, and look again soon."""
        self._is_busy = True
        networks = self._networks(self._hopeful_view)
        if networks == self._named:
            self._wait(None)
        else:
            self._named, self._made = networks, None
            self._questions.ask(AnswerNames(networks), self._wait, self._answers_no_names)

    def _hopeful_view(self, deployment: Deployment) -> ClusterView:
        """The view in which all who have not been heard of yet still run what they promised.

        After a reboot of this host there is no such hope: the others may have lost power with it.
        """
        state, view = deployment.network_state, deployment.view()
        if view.host_epoch(view.node) == view.alive[view.node]:
            return view
        unheard = {node for node in state.members if self._is_unheard(node)}
        eligible = {service: set(nodes) for service, nodes in view.eligible.items()}
        for slot, promises in state.standing.items():
            if service_of(slot) in eligible:
                eligible[service_of(slot)].update(promise.node for promise in promises)
        everywhere = {service: tuple(sorted(nodes)) for service, nodes in eligible.items()}
        return replace(view, awaited=view.awaited | unheard, eligible=everywhere)

    def _is_unheard(self, node: NodeId) -> bool:
        """Whether it has not said who it is since this agent's start, and is not known to be gone either."""
        cluster = self._cluster
        if cluster.profile(node) is not None or node in cluster.left or cluster.is_silent(node):
            return False
        return cluster.is_starting(cluster.missing_since(node), WAKING_S)

    def _answers_no_names(self, failure: str) -> None:
        self._events.tell("network", f"names are not answered yet: {failure}")
        self._wait(None)

    def _wait(self, _: None) -> None:
        self._clock.after(LOOK_AGAIN_S, self._woken)

    def _woken(self, now: float) -> None:
        self._is_busy = False

    def _shaped(self, wanted: Wanted, _: None) -> None:
        self._settle(wanted, REPAIR_S, "")

    def _settle(self, wanted: Wanted, again_s: float, failure: str) -> None:
        """All was done that could be, and is looked at again later."""
        self._is_busy, self._made = False, wanted
        self._connected = {(network.id, client.address) for network in wanted.networks for client in network.clients}
        waiting, self._unconnected = self._unconnected, set()
        for id in sorted(waiting & self._deployments.keys()):
            self._evaluate(id)
        self._applied_looks = self._looks
        if failure != self.failure:
            self.failure = failure
            self._events.tell("network", failure or "the private networks are as they ought to be again")
        if wanted.networks or failure:
            self._clock.after(again_s, partial(self._look_again, wanted))

    def _look_again(self, made: Wanted, now: float) -> None:
        if made is self._made:
            self._made, self._is_due = None, True

    def _wanted(self) -> Wanted:
        unheard = (part for node, parts in self._subnets().items() if self._is_unheard(node) for part in parts)
        return Wanted(self.networks(), tuple(self.peers().values()), tuple(unheard))

    def networks(self) -> tuple[PrivateNetwork, ...]:
        """Those that this host ought to have."""
        return self._networks(lambda deployment: deployment.view())

    def _networks(self, view_of: Callable[[Deployment], ClusterView]) -> tuple[PrivateNetwork, ...]:
        held = [
            (id, deployment.network_state, view_of(deployment)) for id, deployment in sorted(self._deployments.items())
        ]
        told_more = [one for id, state, view in held for one in clients(id, state, view, self.shared(state))]
        return tuple(one for id, state, view in held for one in private_networks(state, view, id, told_more))

    def peers(self) -> Mapping[NodeId, Peer]:
        """The other nodes in these networks, in order."""
        peers = {node: self._peer(node, parts) for node, parts in self._subnets().items()}
        return {node: peer for node, peer in peers.items() if peer is not None}

    def _subnets(self) -> Mapping[NodeId, Sequence[str]]:
        """What each node has of these networks, in order."""
        subnets: dict[NodeId, list[str]] = {}
        for _, deployment in sorted(self._deployments.items()):
            for node, parts in self._peers(deployment.network_state).items():
                subnets.setdefault(node, []).extend(parts)
        return dict(sorted(subnets.items()))

    def _peer(self, node: NodeId, subnets: Collection[str]) -> Peer | None:
        """None: it is this node, or it has not said yet where its tunnel ends."""
        member, profile = self._swim.member(node), self._cluster.profile(node)
        if node == self._swim.node or member is None or profile is None or not profile.tunnel_port:
            return None
        endpoint = f"{member.address.rpartition(':')[0]}:{profile.tunnel_port}"
        return Peer(wireguard_public(profile.key), endpoint, tuple(subnets), self._cluster.is_silent(node))
