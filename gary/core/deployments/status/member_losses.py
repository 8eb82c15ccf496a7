"""Log which replicas were on a member when contact with it was lost. A dead node's own events cannot be read."""

from __future__ import annotations

from gary.core.deployments.documents.promises import PromiseState
from gary.core.deployments.documents.state import State
from gary.core.deployments.node_interface import MemberNode
from gary.core.io.effects import Event
from gary.core.nodes.cluster import NodeChange
from gary.model.identity import NodeId, Slot

SLOTS_NAMED_MAX = 5


class MemberLosses:
    def __init__(self, here: MemberNode) -> None:
        self._node = here
        self._lost: dict[NodeId, tuple[Slot, ...]] = {}

    def member_changed(self, state: State, node: NodeId, change: NodeChange) -> None:
        if change is NodeChange.WENT:
            slots = tuple(each.slot for each in state.promises_of(node) if each.state is PromiseState.HEALTHY)
            self._lost = {member: ran for member, ran in self._lost.items() if member in state.holders}
            if slots and node not in self._lost:
                self._lost[node] = slots
                more = f" and {len(slots) - SLOTS_NAMED_MAX} more" * (len(slots) > SLOTS_NAMED_MAX)
                self._log(state, node, "lost", f"is unreachable; it ran {', '.join(slots[:SLOTS_NAMED_MAX])}{more}")
        elif change is NodeChange.CAME and node in self._lost:
            self._log(state, node, "back", "is reachable again")
            del self._lost[node]

    def _log(self, state: State, node: NodeId, change: str, text: str) -> None:
        here, host = self._node, self._node.cluster.display_name(node)
        here.events.add(
            Event(here.clock.wall_s(), "member", f"{host} {text}", state.name, "", change, host, self._lost[node])
        )
