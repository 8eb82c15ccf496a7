"""Log which replicas were lost with a member, and where they are healthy again.

A dead node's own events cannot be read, and the node that takes over may be the next to die. So every member logs both.
"""

from __future__ import annotations

from collections.abc import Sequence

from gary.core.deployments.documents.promises import PromiseState
from gary.core.deployments.documents.state import State
from gary.core.deployments.node_interface import MemberNode
from gary.core.deployments.scheduling.assignment import is_believed_healthy, is_wanted
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.io.effects import Event
from gary.core.nodes.cluster import NodeChange
from gary.model.identity import NodeId, Slot

SLOTS_NAMED_MAX = 5


class MemberLosses:
    def __init__(self, here: MemberNode) -> None:
        self._node = here
        self._lost: dict[NodeId, tuple[Slot, ...]] = {}
        self._awaited: set[Slot] = set()

    def member_changed(self, state: State, node: NodeId, change: NodeChange) -> None:
        if change is NodeChange.WENT:
            slots = tuple(each.slot for each in state.promises_of(node) if each.state is PromiseState.HEALTHY)
            self._lost = {member: ran for member, ran in self._lost.items() if member in state.holders}
            if slots and node not in self._lost:
                self._lost[node] = slots
                self._awaited.update(slots)
                self._log(state, node, "lost", f"is unreachable; it ran {_named(slots)}", slots)
        elif change is NodeChange.CAME and node in self._lost:
            self._log(state, node, "back", "is reachable again", self._lost.pop(node))

    def consider(self, state: State, view: ClusterView) -> None:
        if not self._awaited:
            return
        self._awaited = {slot for slot in self._awaited if is_wanted(state, view, slot)}
        promises = (each for slot in sorted(self._awaited) for each in state.active_promises.get(slot, ()))
        recovered: dict[NodeId, list[Slot]] = {}
        for promise in (each for each in promises if is_believed_healthy(each, view)):
            recovered.setdefault(promise.node, []).append(promise.slot)
            self._awaited.discard(promise.slot)
        for node, slots in recovered.items():
            if node != self._node.node:  # It logs its own replicas anyway.
                self._log(state, node, "healthy", f"now runs {_named(slots)}", tuple(slots))

    def _log(self, state: State, node: NodeId, change: str, text: str, slots: tuple[Slot, ...]) -> None:
        here, host = self._node, self._node.cluster.display_name(node)
        here.events.add(Event(here.clock.wall_s(), "member", f"{host} {text}", state.name, "", change, host, slots))


def _named(slots: Sequence[Slot]) -> str:
    more = f" and {len(slots) - SLOTS_NAMED_MAX} more" * (len(slots) > SLOTS_NAMED_MAX)
    return ", ".join(slots[:SLOTS_NAMED_MAX]) + more
