"""Nodes that have died while their hosts live: an agent that was killed or has crashed, and may soon be started again.

What such a node kept runs on without it, and a replacement would only be a double. That the host lives is known when it
refuses connections: its kernel says that nobody listens. Only that makes anybody wait, and not for long. Of a host that
is silent nothing is known, and its slots are replaced as soon as if nobody had looked.

Looked at is who keeps something that this node might replace, when it dies or this node first hears of that; nobody
else, and no longer than until it is back or given up.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import partial

from gary.core.clock import Clock
from gary.core.cluster import Cluster
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.state import PromiseState, State
from gary.core.events import EventLog
from gary.core.io_requests import Dial, IoRequests
from gary.identity import DeploymentId, NodeId
from gossip import Swim
from gossip.transport import REFUSED

WAIT_S = 30.0
LOOK_AGAIN_S = 2.0
"""Less than there is between the turns of those who may call for replacements (``deployments.recruitment``): they find
out in any order that a host has gone as well, and act in that of their ranks all the same.
"""


class AgentRestartGrace:
    """``wait_s``: how long an agent has to come back; 0: nobody waits for one."""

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

    def consider(self, node: NodeId) -> None:
        """``node`` is not alive, and that, or what it keeps, is news. Its host can answer before anybody acts on it."""
        cluster, member = self._cluster, self._swim.member(node)
        is_known = node in cluster.awaited or node in cluster.given_up
        if member is None or is_known or not self._wait_s or not self._concerned(node):
            return
        if _host_of(member.address) == _host_of(self._swim.address):
            return  # That this host is up says nothing: who runs several nodes on one plays that they are hosts.
        self._look(member.address, node, cluster.missing_since(node))

    def _concerned(self, node: NodeId) -> list[DeploymentId]:
        """The deployments in which ``node`` was healthy with something, and the networks that this is in."""

        def was_healthy(state: State) -> bool:
            is_guest = any(guest.node == node and guest.is_healthy for guest in state.guests)
            return is_guest or any(promise.state is PromiseState.HEALTHY for promise in state.promises_of(node))

        return [id for id, deployment in self._deployments.items() if was_healthy(deployment.state)]

    def _look(self, address: str, node: NodeId, since_s: float) -> None:
        if self._is_missing(node, since_s):
            self._questions.ask(Dial(address), partial(self._looked, address, node, since_s))

    def _looked(self, address: str, node: NodeId, since_s: float, failures: Sequence[str]) -> None:
        if not self._is_missing(node, since_s):
            return
        cluster = self._cluster
        left_s = since_s + self._wait_s - self._clock.now
        is_refused = any(failure.endswith(REFUSED) for failure in failures)
        # Once it is waited for, somebody who listens there again is a good sign.
        is_up = is_refused or (not failures and node in cluster.awaited)
        if is_up and left_s > 0:
            if node not in cluster.awaited:
                cluster.wait_for(node)
                name = cluster.display_name(node)
                self._events.tell("member", f"the host of {name} is up: its agent has {left_s:.0f} s to come back")
                self._evaluate_all(node)
            self._clock.after(min(left_s, LOOK_AGAIN_S), lambda at: self._look(address, node, since_s))
            return
        if failures and not is_refused:
            cluster.found_silent(node)
        if node in cluster.awaited:
            cluster.give_up(node, self._clock.now)
        self._evaluate_all(node)

    def _is_missing(self, node: NodeId, since_s: float) -> bool:
        """Whether it still is what it was then: it may have been back meanwhile, or have left for good."""
        cluster = self._cluster
        return node not in cluster.alive and node not in cluster.left and cluster.missing_since(node) == since_s

    def _evaluate_all(self, node: NodeId) -> None:
        for id in self._concerned(node):
            self._evaluate(id)


def _host_of(address: str) -> str:
    return address.rpartition(":")[0]
