"""Log warnings about deploys: one was discarded by a concurrent removal, or has a timestamp in the future."""

from __future__ import annotations

from gary.core.deployments.documents.membership_proofs import digest
from gary.core.deployments.documents.state import State
from gary.core.deployments.generations.history_records import AUTOMATIC
from gary.core.deployments.node_interface import MemberNode
from gary.model.identity import Generation

CLOCK_TOLERANCE_S = 60.0


class DeployNotices:
    """Watches a deployment's current generation, and logs events about discarded commands and wrong clocks."""

    def __init__(self, here: MemberNode, state: State) -> None:
        self._node = here
        self._removed = state.removed
        self._clock_compared: Generation | None = None

    def consider(self, state: State) -> None:
        before, self._removed = self._removed, state.removed
        for instance in sorted(state.removed - before):
            self._log_if_discarded(state, instance)
        if state.effective is not None and state.effective != self._clock_compared:
            self._clock_compared = state.effective
            self._compare_clocks(state, state.effective)

    def _compare_clocks(self, state: State, generation: Generation) -> None:
        """Log an event if the current generation is dated in the future: harmless, but a host's clock is wrong."""
        ahead_s = (generation.clock >> 16) / 1000 - self._node.clock.wall_s()
        if ahead_s > CLOCK_TOLERANCE_S:
            number = state.number(generation)
            message = f"generation {number} is dated {ahead_s / 60:.0f} minutes ahead of this host's clock"
            self._node.events.tell("clock", f"{message}: check the clocks of the hosts", deployment=state.name)

    def _log_if_discarded(self, state: State, instance: str) -> None:
        """Log an event if a command of this node has not reached the node that has removed ``instance``."""
        if digest(instance) not in state.received_by_remover:
            return
        own = (each for each in state.generations_with(instance) if each.author == self._node.node)
        for generation in sorted(own, key=lambda each: each.order, reverse=True):
            if digest(str(generation)) in state.received_by_remover:
                return
            if (record := state.history.get(generation)) and record.cause.action not in (
                *AUTOMATIC,
                "secret",
                "access",
            ):
                command = f"'{record.cause.action}' on {record.cause.host} (generation {state.number(generation)})"
                message = f"{command} was discarded: a node that had not received it yet removed the deployment"
                self._node.events.tell("superseded", message, deployment=state.name)
                return
