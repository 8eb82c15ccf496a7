"""What operators are told of their deploys: that one was superseded unknowingly, or is dated wrongly."""

from __future__ import annotations

from gary.core.deployments.document import Document
from gary.core.deployments.facts import REMOVED, SPECS, Place
from gary.core.deployments.node import MemberNode
from gary.core.deployments.state import State
from gary.identity import Generation

CLOCK_TOLERANCE_S = 60.0


class Notices:
    """Compares the generation that counts now with the one that counted before."""

    def __init__(self, here: MemberNode, state: State) -> None:
        self._node = here
        self._effective = state.effective
        self._were_all_alive = True
        """Whether every holder was there when the present generation became known here."""
        self._clock_compared: Generation | None = None

    def consider(self, document: Document) -> None:
        self._compare_clocks(document.state)
        before, self._effective = self._effective, document.state.effective
        if before != self._effective:
            self._tell_if_superseded(document, before)

    def _compare_clocks(self, state: State) -> None:
        """A generation from the future harms nobody, since the next one goes beyond it, but a clock is off."""
        if state.effective is None or state.effective == self._clock_compared:
            return
        self._clock_compared = state.effective
        ahead_s = (state.effective.clock >> 16) / 1000 - self._node.clock.wall_s()
        if ahead_s > CLOCK_TOLERANCE_S:
            number = state.number(state.effective)
            words = f"generation {number} is dated {ahead_s / 60:.0f} minutes ahead of this host's clock"
            self._node.events.tell("clock", f"{words}: the clock of some host is wrong", deployment=state.name)

    def _tell_if_superseded(self, document: Document, before: Generation | None) -> None:
        """``before`` counts no more. Say so if it was deployed here, and who ended it did not know of it."""
        state, after = document.state, document.state.effective
        were_all_alive = self._were_all_alive
        self._were_all_alive = all(node in self._node.cluster.alive for node in state.holders)
        if before is None or before.author != self._node.node:
            return
        if any(one.origin.order <= before.order for one in state.gone_back.values()):
            return  # No deploy has replaced it.
        if after is None or before.instance in state.removed:
            is_hearsay = document.is_hearsay(before.instance)
            was_known = were_all_alive if is_hearsay else _knew(document, (REMOVED, before.instance), before)
            words = "ended: the deployment was removed by somebody"
        else:
            was_known = _knew(document, (SPECS, str(after)), before)
            by = self._node.cluster.display_name(after.author)
            words = f"was superseded by generation {state.number(after)}, deployed on {by}"
        if not was_known:
            words = f"generation {state.number(before)} {words} without knowing of it"
            self._node.events.tell("superseded", words, deployment=state.name)


def _knew(document: Document, later: Place, generation: Generation) -> bool:
    return document.knew(later, (SPECS, str(generation)))
