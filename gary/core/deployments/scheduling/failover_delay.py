"""Failover delay: how long a member waits before it replaces the containers of a node that is down.

The delay grows with the share of nodes that disappeared together (``failover_delay_s``). Members act one after another,
in an order that each computes with a rendezvous hash, so normally only the first one looks for replacements.

Shortly before it acts, a member queries the other members about the node. If one of them had contact with the node a
moment ago, the failover is postponed. Otherwise two members must have found the node unreachable, if there are two
(``FailureEvidence``).
"""

from __future__ import annotations

from dataclasses import dataclass, field, fields

from gary.core.deployments.documents.state import State
from gary.core.deployments.next_evaluation import WakeUp
from gary.core.deployments.node_interface import MemberNode
from gary.core.deployments.scheduling.assignment import (
    failover_order,
    live_members,
)
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.messaging.messages import ContactAnswer, ContactQuery
from gary.model.identity import NodeId

NON_MEMBERS_QUERIED_MAX = 3
"""How many other nodes are queried about an unreachable node if the deployment has no other live member."""
OBSERVERS_MIN = 2
"""How many members must independently find a node unreachable before its containers are replaced."""
SINGLE_OBSERVER_S = 30.0
"""After this long, one healthy observer is enough for a failover if none of the queried nodes has replied."""
STRETCH_MAX = 10.0
"""The largest factor by which slow paths between the members multiply the timeouts."""


@dataclass(frozen=True, slots=True)
class FailureEvidence:
    """The evidence that a node is down, collected before its containers are replaced on other nodes.

    Briefly marking a node as down by mistake costs nothing, but a failover starts containers, so it needs more evidence
    (Rapid, Suresh and others 2018, section 4).

    ``observers``: live nodes, possibly including this one, that each found the node unreachable. ``doubters``: queried
    live nodes that consider it alive. ``unheard``: queried nodes that have not replied. ``missing_for_s``: how long
    this node has considered it down. ``is_well``: this node detects no problem with itself; otherwise its own
    observation does not count.
    """

    observers: frozenset[NodeId]
    doubters: frozenset[NodeId]
    unheard: frozenset[NodeId]
    missing_for_s: float
    is_well: bool

    @property
    def suffices(self) -> bool:
        """Whether failover may begin: two nodes saw the failure, or no peer disagrees and none is still awaited."""
        if len(self.observers) >= OBSERVERS_MIN:
            return True
        if self.doubters:
            return False
        return not self.unheard or (self.is_well and self.missing_for_s >= SINGLE_OBSERVER_S)


def failover_delay_s(vanished: int, others: int) -> float:
    """Return the failover delay when ``vanished`` of this node's ``others`` peers became unreachable together.

    The more peers a node loses at once, the more likely it is that the node itself is cut off. Losing one of five gives
    about 1.5 s, and losing all gives 8 s.
    """
    share = vanished / others if others else 0.0
    return float(1.5 + 6.5 * min(1.0, share) ** 4)


@dataclass(frozen=True, slots=True)
class Timeouts:
    """The timeouts of failover and placement, in seconds, for a network with a latency of a few milliseconds.

    The first three wait for work on another node, so they are also multiplied by the node's ``burst_factor``.
    """

    answers_wait_s: float = 0.4
    """How long to collect offers after asking nodes to volunteer for unassigned slots."""
    invitation_wait_s: float = 2.0
    """How long to wait for a node to accept or decline an invitation to run slots."""
    step_in_s: float = 3.0
    """How long each member leaves the failover to the member ranked before it."""
    query_lead_s: float = 0.3
    """How long before a failover the other members are queried about the unreachable node."""
    return_news_s: float = 1.5
    """How long a newly unassigned slot waits in case its previous node is back and this member does not know yet."""
    veto_age_s: float = 1.5
    """The failover is postponed if another member had contact with the unreachable node within this time."""
    ask_again_s: float = 0.5
    """How soon the other members are queried again while there is too little evidence that the node is down."""

    def at(self, pace: float) -> Timeouts:
        """Return these timeouts multiplied by ``pace``, for a slower network."""
        return Timeouts(**{wait.name: getattr(self, wait.name) * pace for wait in fields(self)})


@dataclass(slots=True)
class _Absence:
    """What this member has learned about one unreachable node.

    ``asked``: the peers that were last queried, at ``asked_at``. ``answers``: whether each of them also considers the
    node down. ``contact_at``: the latest contact that any of them had with it. ``caller``: the member that has begun to
    look for replacements, which this member learned at ``caller_seen``. ``has_called``: this member has begun.
    """

    first_seen: float
    asked_at: float = -1e9
    asked: tuple[NodeId, ...] = ()
    answers: dict[NodeId, bool] = field(default_factory=dict)
    contact_at: float = -1e9
    caller: NodeId = ""
    caller_seen: float = -1e9
    has_called: bool = False


class FailoverDelay:
    """Tracks the unreachable nodes of one deployment, and decides when this member may replace their containers."""

    def __init__(self, here: MemberNode, waits: Timeouts) -> None:
        self._node = here
        self._configured = waits
        self._member_since = here.clock.now
        self._absences: dict[NodeId, _Absence] = {}

    def _waits(self, state: State, view: ClusterView) -> Timeouts:
        """Return the timeouts, stretched if a query of the other members would not have two round trips."""
        stretch = 2 * self._node.cluster.round_trip_s(live_members(state, view)) / self._configured.query_lead_s
        return self._configured.at(min(stretch, STRETCH_MAX)) if stretch > 1 else self._configured

    def _step_in_s(self, state: State, view: ClusterView) -> float:
        return self._waits(state, view).step_in_s * self._node.burst_factor

    def received_contact_answer(self, sender: NodeId, answer: ContactAnswer, now: float) -> None:
        """Record when ``sender`` last had contact with an unreachable node, and whether it considers that node down."""
        absence = self._absences.get(answer.node)
        if absence is None or sender not in absence.asked:
            return
        if answer.age_s >= 0:
            absence.contact_at = max(absence.contact_at, now - answer.age_s)
        absence.answers[sender] = answer.is_missed

    def forget_returned(self, view: ClusterView) -> None:
        """Stop tracking the nodes that are reachable again."""
        for node in [node for node in self._absences if node in view.alive]:
            del self._absences[node]

    def record_call(self, missing: NodeId) -> None:
        """Note that this member has begun to replace ``missing``. It keeps its turn if a new member ranks first."""
        self._absences[missing].has_called = True

    def rank_delay_s(self, state: State, view: ClusterView, missing: NodeId) -> float:
        """Return how long this member waits so that members ranked before it can replace ``missing`` first."""
        if missing in self._absences and self._absences[missing].has_called:
            return 0.0
        order = failover_order(state, view, missing)
        rank = order.index(view.node) if view.node in order else len(order)
        return rank * self._step_in_s(state, view)

    def due_at(self, state: State, view: ClusterView, missing: NodeId, now: float, wake_up: WakeUp) -> float:
        """Return when this member may replace the containers of the unreachable node ``missing``.

        The time depends on the failover delay, on this member's rank, and on what the other members report.
        """
        # A caller that is already recorded belongs to an earlier outage, so it causes no wait. That does not hold for
        # a member that joined during this outage: the caller has invited it, and may be placing other slots.
        is_newcomer = self._node.cluster.missing_since(missing) < self._member_since
        earlier_caller = "" if is_newcomer else state.calling.get(missing, "")
        absence = self._absences.setdefault(missing, _Absence(now, caller=earlier_caller))
        rank_delay_s = self.rank_delay_s(state, view, missing)
        if missing in view.left:
            at = absence.first_seen + rank_delay_s
        else:
            # Nodes that are back count too, because after a partition the peers return one at a time.
            vanished = self._node.cluster.vanished_with(missing)
            others = len(view.alive) - 1 + sum(node not in view.alive for node in vanished)
            delay_s = self._node.pace * failover_delay_s(len(vanished), others)
            at = self._node.cluster.missing_since(missing) + delay_s + rank_delay_s
        caller = state.calling.get(missing, "")
        if caller in view.alive and caller != view.node:
            # Another member is already looking for replacements, so give it time to finish.
            if absence.caller != caller:
                absence.caller, absence.caller_seen = caller, now
            at = max(at, absence.caller_seen + 2 * self._step_in_s(state, view))
        if missing not in view.left:
            at = self._due_with_evidence_at(view, state, missing, absence, at, now, wake_up)
        return at

    def _due_with_evidence_at(
        self,
        view: ClusterView,
        state: State,
        missing: NodeId,
        absence: _Absence,
        at: float,
        now: float,
        wake_up: WakeUp,
    ) -> float:
        """Return the failover time ``at``, postponed until other members confirm that the node ``missing`` is down.

        They are queried shortly before ``at``. The failover is postponed if one of them had contact with the node a
        moment ago, and for as long as there is too little evidence.
        """
        waits = self._waits(state, view)
        if absence.contact_at > at - waits.veto_age_s:
            at = absence.contact_at + 2 * waits.veto_age_s
        if now < at - waits.query_lead_s:
            wake_up.by(at - waits.query_lead_s)
        elif absence.asked_at < at - 2 * waits.veto_age_s:
            self._query_peers(view, state, missing, absence, now)
            if absence.asked:
                at = max(at, now + waits.query_lead_s)
        elif now >= at and not self._confidence(view, missing, absence, now).suffices:
            if now >= absence.asked_at + waits.ask_again_s:
                self._query_peers(view, state, missing, absence, now)
            at = absence.asked_at + waits.ask_again_s
        return at

    def _query_peers(self, view: ClusterView, state: State, missing: NodeId, absence: _Absence, now: float) -> None:
        peers = [node for node in live_members(state, view) if node != view.node]
        absence.asked = tuple(peers or sorted(set(view.alive) - {view.node})[:NON_MEMBERS_QUERIED_MAX])
        absence.answers.clear()
        absence.asked_at = now
        for peer in absence.asked:
            self._node.outbox.send(peer, ContactQuery(self._node.next_number(), missing))

    def _confidence(self, view: ClusterView, missing: NodeId, absence: _Absence, now: float) -> FailureEvidence:
        is_well = self._node.cluster.is_well
        missed_by = {node for node, is_missed in absence.answers.items() if is_missed}
        observers = {node for node in self._node.cluster.observers(missing) | missed_by if node in view.alive}
        asked = {node for node in absence.asked if node in view.alive}
        return FailureEvidence(
            frozenset(observers if is_well else observers - {view.node}),
            doubters=frozenset(asked & absence.answers.keys() - missed_by),
            unheard=frozenset(asked - absence.answers.keys()),
            missing_for_s=(now - self._node.cluster.missing_since(missing)) / self._node.pace,
            is_well=is_well,
        )
