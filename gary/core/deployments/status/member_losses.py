"""Log when a member of a deployment is lost and when it is back, because it cannot log that itself."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from gary.core.deployments.documents.members import MemberRole
from gary.core.deployments.documents.state import State
from gary.core.deployments.node_interface import MemberNode
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.io.effects import Event
from gary.core.io.journal_entries import Health, Presence
from gary.core.nodes.cluster import NodeChange
from gary.model.identity import NodeId, Slot

SLOTS_NAMED_MAX = 5


class MemberLosses:
    def __init__(self, here: MemberNode, state: State) -> None:
        self._node = here
        self._away: dict[NodeId, Presence] = {}
        self._spec, self._replicas = state.spec, state.replicas

    def member_changed(self, state: State, node: NodeId, change: NodeChange) -> None:
        if change is NodeChange.WENT and node not in self._away and node not in self._node.cluster.left:
            if node in state.members and state.members[node].role is MemberRole.MEMBER:
                self._log(state, node, Presence.LOST)
        elif change is NodeChange.CAME and node in self._away:
            self._log(state, node, Presence.BACK)

    def consider(self, state: State, view: ClusterView, *, has_waited: bool) -> None:
        """``has_waited``: since this agent's start, the members have had time to answer."""
        for node in (each for each in state.holders if each not in view.alive):
            if node in view.awaited or node in view.answering:
                presence = Presence.UNWATCHED
            elif self._node.cluster.is_silent(node) if node in self._away else has_waited and state.promises_of(node):
                presence = Presence.LOST
            else:
                continue
            if presence is not self._away.get(node):
                self._log(state, node, presence)
        if self._away:
            self._away = {node: presence for node, presence in self._away.items() if node in state.members}
        if state.spec is not self._spec:
            self._log_unneeded(state, view)

    def _log_unneeded(self, state: State, view: ClusterView) -> None:
        """End the outage of the slots that are dropped while no live node runs them."""
        dropped, self._spec, self._replicas = self._replicas, state.spec, state.replicas
        held = {promise.slot for node in state.holders if node in view.alive for promise in state.promises_of(node)}
        if slots := tuple(slot for slot in dropped if slot not in held and not state.wants(slot)):
            wall_s, message = self._node.clock.wall_s(), f"no longer waiting for a host for {_named(slots)}"
            idle = Health.IDLE.value
            self._node.events.add(
                Event(wall_s, "deploy", message, state.name, slots=slots, health=idle, is_common=True)
            )

    def _log(self, state: State, node: NodeId, presence: Presence) -> None:
        here, host = self._node, self._node.cluster.display_name(node)
        slots, self._away[node] = tuple(each.slot for each in state.promises_of(node)), presence
        if presence is Presence.BACK:
            del self._away[node]
            message = f"{host} is reachable again"
        elif presence is Presence.UNWATCHED:
            message = f"the agent on {host} does not answer, but its host is up"
        else:
            message = f"{host} is unreachable" + (f"; it ran {_named(slots)}" if slots else "")
        heard_at = here.cluster.last_heard(node)
        since_s = here.events.running_at_s if heard_at is None else heard_at + here.clock.wall_offset_s
        event = Event(here.clock.wall_s(), "member", message, state.name, "", presence.value, host, slots, node)
        here.events.add(replace(event, since_s=since_s, is_common=True))


def _named(slots: Sequence[Slot]) -> str:
    more = f" and {len(slots) - SLOTS_NAMED_MAX} more" * (len(slots) > SLOTS_NAMED_MAX)
    return ", ".join(slots[:SLOTS_NAMED_MAX]) + more
