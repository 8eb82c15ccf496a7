"""Failover delay: how long a member waits before it replaces the containers of a node that is down.

The delay grows with the share of nodes that disappeared together (``patience_s``). Members act one after another, in an
order that each computes with a rendezvous hash, so normally only the first one looks for replacements.

Shortly before it acts, a member queries the other members about the node. If one of them had contact with the node a
moment ago, the failover is postponed. Otherwise two members must have found the node unreachable, if there are two
(``Confidence``).
"""

from __future__ import annotations

from dataclasses import dataclass, field, fields

from gary.core.deployments.assignment import (
    callers,
    live_members,
)
from gary.core.deployments.cluster_view import ClusterView
from gary.core.deployments.node import MemberNode
from gary.core.deployments.state import State
from gary.core.deployments.wake_up import WakeUp
from gary.core.messages import ContactAnswer, ContactQuery
from gary.identity import NodeId

STRANGERS_ASKED_MAX = 3
"""Where no fellow is left, so many others are asked instead."""
OBSERVERS_MIN = 2
"""So many members must have found another one silent, each for itself, before its slots are replaced."""
ALONE_S = 30.0
"""After so long the word of one is enough, if it is well itself and nobody who could confirm it says anything."""


@dataclass(frozen=True, slots=True)
class Confidence:
    """How sure a node may be that another one is gone, when it is about to replace what that one kept.

    A view may be wrong for a moment, and costs nothing; a replacement starts containers. So it asks for more evidence
    than a view does (Rapid, Suresh and others 2018, section 4). ``observers``: live nodes, this one perhaps among them,
    that have each found the other one silent. ``doubters``: live nodes that were asked and hold it alive. ``unheard``:
    those that were asked and have not answered. ``missing_for_s``: for how long it has been held down here.
    ``is_well``: this node finds nothing wrong with itself; otherwise what it observed itself is not among the evidence.
    """

    observers: frozenset[NodeId]
    doubters: frozenset[NodeId]
    unheard: frozenset[NodeId]
    missing_for_s: float
    is_well: bool

    @property
    def suffices(self) -> bool:
        """Two independent observers; or one, where nobody else is there to ask, or nobody has answered for long."""
        if len(self.observers) >= OBSERVERS_MIN:
            return True
        if self.doubters:
            return False
        return not self.unheard or (self.is_well and self.missing_for_s >= ALONE_S)


def patience_s(vanished: int, others: int) -> float:
    """How long to wait before replacing the slots of nodes that vanished together.

    The larger the share of its peers that a node misses, the likelier it is the one that was cut off. One of five costs
    about 1.5 s; all others at once cost 8 s.
    """
    share = vanished / others if others else 0.0
    return float(1.5 + 6.5 * min(1.0, share) ** 4)


@dataclass(frozen=True, slots=True)
class Waits:
    """How long to wait for what, in seconds, where messages take a few milliseconds."""

    answers_wait_s: float = 0.4
    """For offers, after a call for volunteers."""
    invitation_wait_s: float = 2.0
    """For the answer to an invitation."""
    step_in_s: float = 3.0
    """For the member that is one place higher in rank."""
    query_lead_s: float = 0.3
    """For what fellows say of a missing node: they are asked this long before it is time to act."""
    hearsay_s: float = 1.5
    """For news that a node is back, after another one has withdrawn a promise because of that."""
    veto_age_s: float = 1.5
    """A fellow that has heard from the missing node within this time is right, and the node is not replaced."""
    ask_again_s: float = 0.5
    """Until fellows are asked again, while there is too little evidence."""

    def at(self, pace: float) -> Waits:
        """The same where everything takes ``pace`` times as long."""
        return Waits(**{wait.name: getattr(self, wait.name) * pace for wait in fields(self)})


@dataclass(slots=True)
class _Absence:
    """What was learned about one node that is missing.

    ``asked``: the fellows that were asked last, at ``asked_at``. ``answers``: whether they miss it, too.
    ``contact_at``: when one of them has heard from it last. ``caller``: who has called for replacements, as became
    known here at ``caller_seen``.
    """

    first_seen: float
    asked_at: float = -1e9
    asked: tuple[NodeId, ...] = ()
    answers: dict[NodeId, bool] = field(default_factory=dict)
    contact_at: float = -1e9
    caller: NodeId = ""
    caller_seen: float = -1e9


class FailoverDelay:
    """Tracks the unreachable nodes of one deployment, and decides when this member may replace their containers."""

    def __init__(self, here: MemberNode, waits: Waits) -> None:
        self._node = here
        self._waits = waits
        self._absences: dict[NodeId, _Absence] = {}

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

    def rank_delay_s(self, state: State, view: ClusterView, missing: NodeId) -> float:
        """Return how long this member waits so that members ranked before it can replace ``missing`` first."""
        order = callers(state, view, missing)
        rank = order.index(view.node) if view.node in order else len(order)
        return rank * self._waits.step_in_s

    def due_at(self, state: State, view: ClusterView, missing: NodeId, now: float, wake_up: WakeUp) -> float:
        """When this member acts on the slots of ``missing``: by its patience, its rank, and what the others say."""
        # Whoever called when this node was last away has nothing to do with this time.
        absence = self._absences.setdefault(missing, _Absence(now, caller=state.calling.get(missing, "")))
        turn_s = self.rank_delay_s(state, view, missing)
        if missing in view.left:
            at = absence.first_seen + turn_s
        else:
            # Those that have come back count, too: when a cut heals, the others return one after the other.
            vanished = self._node.cluster.vanished_with(missing)
            others = len(view.alive) - 1 + sum(node not in view.alive for node in vanished)
            patience = self._node.pace * patience_s(len(vanished), others)
            at = self._node.cluster.missing_since(missing) + patience + turn_s
        caller = state.calling.get(missing, "")
        if caller in view.alive and caller != view.node:
            # Another member has called: give it the time to find somebody.
            if absence.caller != caller:
                absence.caller, absence.caller_seen = caller, now
            at = max(at, absence.caller_seen + 2 * self._waits.step_in_s)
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
        """When to act, if that would be ``at`` without asking anybody whether ``missing`` is really gone.

        The fellows are asked shortly before. If one of them has heard from ``missing`` a moment ago, this member acts
        later. So it does for as long as there is too little evidence.
        """
        if absence.contact_at > at - self._waits.veto_age_s:
            at = absence.contact_at + 2 * self._waits.veto_age_s
        if now < at - self._waits.query_lead_s:
            wake_up.by(at - self._waits.query_lead_s)
        elif absence.asked_at < at - 2 * self._waits.veto_age_s:
            self._ask(view, state, missing, absence, now)
            if absence.asked:
                at = max(at, now + self._waits.query_lead_s)
        elif now >= at and not self._confidence(view, missing, absence, now).suffices:
            if now >= absence.asked_at + self._waits.ask_again_s:
                self._ask(view, state, missing, absence, now)
            at = absence.asked_at + self._waits.ask_again_s
        return at

    def _ask(self, view: ClusterView, state: State, missing: NodeId, absence: _Absence, now: float) -> None:
        fellows = [node for node in live_members(state, view) if node != view.node]
        absence.asked = tuple(fellows or sorted(set(view.alive) - {view.node})[:STRANGERS_ASKED_MAX])
        absence.answers.clear()
        absence.asked_at = now
        for fellow in absence.asked:
            self._node.outbox.send(fellow, ContactQuery(self._node.next_number(), missing))

    def _confidence(self, view: ClusterView, missing: NodeId, absence: _Absence, now: float) -> Confidence:
        is_well = self._node.cluster.is_well
        missed_by = {node for node, is_missed in absence.answers.items() if is_missed}
        observers = {node for node in self._node.cluster.observers(missing) | missed_by if node in view.alive}
        asked = {node for node in absence.asked if node in view.alive}
        return Confidence(
            frozenset(observers if is_well else observers - {view.node}),
            doubters=frozenset(asked & absence.answers.keys() - missed_by),
            unheard=frozenset(asked - absence.answers.keys()),
            missing_for_s=(now - self._node.cluster.missing_since(missing)) / self._node.pace,
            is_well=is_well,
        )
