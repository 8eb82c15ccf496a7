"""Log warnings about deploys: one was overwritten by a concurrent change, or has a timestamp in the future."""

from __future__ import annotations

from gary.core.deployments.documents.document import Document
from gary.core.deployments.documents.document_entries import REMOVED, SPECS, Place
from gary.core.deployments.documents.state import State
from gary.core.deployments.generations.adjustments import MERGE
from gary.core.deployments.node_interface import MemberNode
from gary.model.identity import Generation

CLOCK_TOLERANCE_S = 60.0


class DeployNotices:
    """Watches a deployment's current generation, and logs events about overwritten deploys and wrong clocks."""

    def __init__(self, here: MemberNode, state: State) -> None:
        self._node = here
        self._effective = state.effective
        self._were_all_alive = True
        """Whether all members were up when this node learned of the current generation."""
        self._adjusted = _adjusted(state)
        self._clock_compared: Generation | None = None

    def consider(self, document: Document) -> None:
        self._compare_clocks(document.state)
        before, self._effective = self._effective, document.state.effective
        if before != self._effective:
            self._log_if_superseded(document, before)

    def _compare_clocks(self, state: State) -> None:
        """Log an event if the current generation is dated in the future: harmless, but a host's clock is wrong."""
        if state.effective is None or state.effective == self._clock_compared:
            return
        self._clock_compared = state.effective
        ahead_s = (state.effective.clock >> 16) / 1000 - self._node.clock.wall_s()
        if ahead_s > CLOCK_TOLERANCE_S:
            number = state.number(state.effective)
            message = f"generation {number} is dated {ahead_s / 60:.0f} minutes ahead of this host's clock"
            self._node.events.tell("clock", f"{message}: check the clocks of the hosts", deployment=state.name)

    def _log_if_superseded(self, document: Document, before: Generation | None) -> None:
        """Log an event if generation ``before`` was deployed here and replaced by a node that had not seen it."""
        state, after = document.state, document.state.effective
        were_all_alive = self._were_all_alive
        self._were_all_alive = all(node in self._node.cluster.alive for node in state.holders)
        own, self._adjusted = self._adjusted, _adjusted(state)
        if before is None or before.author != self._node.node:
            return
        if any(rollback.origin.order <= before.order for rollback in state.updates.rolled_back.values()):
            return  # An automatic rollback replaced it, not a deploy.
        number = state.number(before)
        if after is None or before.instance in state.removed:
            is_reported = document.is_second_hand(before.instance)
            was_known = were_all_alive if is_reported else _knew(document, (REMOVED, before.instance), before)
            message = f"generation {number} was discarded: a node that had not received it yet removed the deployment"
        elif after in state.history and state.history[after].cause.action == MERGE:
            was_known = all(self._adjusted.get(setting, value) == value for setting, value in own.items())
            was_known = was_known and _knew(document, (SPECS, str(after)), before)
            message = (
                f"generation {number} was superseded by generation {state.number(after)}, "
                "with the changes of a node that had not received it yet"
            )
        else:
            was_known = _knew(document, (SPECS, str(after)), before)
            by = self._node.cluster.display_name(after.author)
            message = (
                f"generation {number} was superseded by generation {state.number(after)}, deployed on {by}, "
                "a node that had not received it yet"
            )
        if not was_known:
            self._node.events.tell("superseded", message, deployment=state.name)


def _adjusted(state: State) -> dict[tuple[str, str], str | None]:
    """Return what the command or merge of the current generation has set."""
    return {
        (each.service, each.setting): each.value for each in state.adjustments if each.generation == state.effective
    }


def _knew(document: Document, later: Place, generation: Generation) -> bool:
    return document.knew(later, (SPECS, str(generation)))
