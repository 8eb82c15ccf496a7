"""Delay failover while a peer's agent is down but its host is up, because the agent may restart soon.

The containers of a crashed or killed agent keep running, so replacing them would only create duplicates. A host that
refuses connections is known to be up: its kernel reports that nothing listens. Only this delays failover, and only
briefly. If the host does not respond at all, its replicas are replaced without extra delay.

This node probes only peers whose replicas it might have to replace. It starts when the peer dies, or when it first
learns of that, and stops when the peer is back or the wait expires. After all agents were down, as for an upgrade, the
first to return probes the peers on its disk in the same way.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import partial

from gary.core.clock import Clock
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.promises import PromiseState
from gary.core.deployments.documents.state import State
from gary.core.events import EventLog
from gary.core.io.io_requests import Dial, IoRequests
from gary.core.nodes.cluster import Cluster
from gary.model.identity import DeploymentId, NodeId
from gossip import Peer, Swim
from gossip.transport import REFUSED

WAIT_S = 30.0
FIRST_CONTACT_S = 3.0
"""How long a starting agent leaves its peers to gossip. It fails over from those that it has not reached after 8 s."""
LOOK_AGAIN_S = 2.0
"""The probe interval. It is shorter than the gap between the turns of the nodes that may start a failover
(``deployments.volunteer_search``), so they act in rank order even if they notice a host failure in another order.
"""


class AgentRestartGrace:
    """The grace period for crashed agents on other hosts. ``wait_s`` is its length; 0 disables it."""

    def __init__(
        self,
        clock: Clock,
        cluster: Cluster,
        swim: Swim,
        questions: IoRequests,
        events: EventLog,
        deployments: Mapping[DeploymentId, Deployment],
        evaluate: Callable[[DeploymentId], None],
        wait_s: float,
    ) -> None:
        self._clock = clock
        self._cluster = cluster
        self._swim = swim
        self._questions = questions
        self._events = events
        self._deployments = deployments
        self._evaluate = evaluate
        self._wait_s = wait_s

    def start(self, stored: Sequence[Peer]) -> None:
        """Probe the hosts of those ``stored`` peers of which gossip says nothing."""

        def probe_unknown(now: float) -> None:
            for peer in stored:
                if not self._cluster.knows(peer.node):
                    self._consider_at(peer.node, peer.address)

        if stored and self._deployments:
            self._clock.after(FIRST_CONTACT_S, probe_unknown)

    def consider(self, node: NodeId) -> None:
        """Probe the host of the dead ``node``, to find out before any failover whether only its agent is down.

        Called when the node dies, or when this node first learns which replicas it ran.
        """
        if (member := self._swim.member(node)) is not None:
            self._consider_at(node, member.address)

    def _consider_at(self, node: NodeId, address: str) -> None:
        cluster = self._cluster
        is_known = node in cluster.awaited or node in cluster.given_up
        if is_known or not self._wait_s or not self._affected_deployments(node):
            return
        if _host_of(address) == _host_of(self._swim.address):
            return  # Several nodes on one host simulate separate hosts, so a host that is up proves nothing.
        self._probe(address, node, cluster.missing_since(node))

    def _affected_deployments(self, node: NodeId) -> list[DeploymentId]:
        """Return the deployments and shared networks in which ``node`` has containers, and so may have connections."""
        return [id for id, deployment in self._deployments.items() if _health_of_containers(deployment.state, node)]

    def _was_serving(self, node: NodeId) -> bool:
        return any(any(_health_of_containers(deployment.state, node)) for deployment in self._deployments.values())

    def _probe(self, address: str, node: NodeId, since_s: float) -> None:
        if self._is_missing(node, since_s):
            self._questions.ask(Dial(address), partial(self._on_probe_result, address, node, since_s))

    def _on_probe_result(self, address: str, node: NodeId, since_s: float, failures: Sequence[str]) -> None:
        if not self._is_missing(node, since_s):
            return
        cluster = self._cluster
        left_s = since_s + self._wait_s - self._clock.now
        is_refused = any(failure.endswith(REFUSED) for failure in failures)
        # During the wait, a port that accepts connections again also shows that the host is up.
        is_up = is_refused or (not failures and node in cluster.awaited)
        if is_up and left_s > 0 and (node in cluster.awaited or self._was_serving(node)):
            if node not in cluster.awaited:
                cluster.wait_for(node)
                name = cluster.display_name(node)
                self._events.tell(
                    "member",
                    f"the agent on {name} is down but its host is up; waiting {left_s:.0f} s for it to restart",
                    is_common=True,
                )
                self._evaluate_all(node)
            self._clock.after(min(left_s, LOOK_AGAIN_S), lambda at: self._probe(address, node, since_s))
            return
        is_newly_silent = bool(failures) and not is_refused and not cluster.is_silent(node)
        was_awaited = node in cluster.awaited
        if is_newly_silent:
            cluster.found_silent(node)
        if was_awaited:
            cluster.give_up(node, self._clock.now)
        if is_newly_silent or was_awaited:  # Each deployment that this node joins meanwhile causes another probe.
            self._evaluate_all(node)

    def _is_missing(self, node: NodeId, since_s: float) -> bool:
        """Whether ``node`` is still in the outage that began at ``since_s``, and has neither returned nor left."""
        cluster = self._cluster
        return node not in cluster.alive and node not in cluster.left and cluster.missing_since(node) == since_s

    def _evaluate_all(self, node: NodeId) -> None:
        for id in self._affected_deployments(node):
            if not self._deployments[id].defer_news():
                self._evaluate(id)


def _health_of_containers(state: State, node: NodeId) -> list[bool]:
    """Return whether each container of ``node`` was healthy when it last reported."""
    promises = (promise.state is PromiseState.HEALTHY for promise in state.promises_of(node))
    return [*promises, *(guest.is_healthy for guest in state.guests if guest.node == node)]


def _host_of(address: str) -> str:
    return address.rpartition(":")[0]
