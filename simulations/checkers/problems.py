"""Check that an agent can always say why an application is degraded."""

from __future__ import annotations

from gary.core.agent import Agent
from gary.core.commands.problem_json import verdict
from gary.core.deployments.documents.promises import PromiseState
from gary.core.deployments.documents.state import State
from gary.model.identity import DeploymentId, Slot
from simulations.checkers.base import Checker
from simulations.checkers.expected import replica_slots
from simulations.cluster import Cluster


class Problems(Checker):
    """Checks the verdict that each agent would put into ``gary ps``, without the messages of that command.

    The agent derives ``degraded`` from its problems. So the checker also finds the replicas that do not run by itself.
    """

    name = "problems"
    about = "an application with a missing or failing replica is degraded, and each degraded one has a problem"

    def __init__(self) -> None:
        super().__init__()
        self._checked: dict[tuple[str, DeploymentId], tuple[State, int]] = {}

    def look(self, cluster: Cluster) -> None:
        for host in cluster.live():
            if (agent := host.agent) is None:
                continue
            for id, deployment in agent.deployments.items():
                state, revision = deployment.state, agent.here.cluster.revision
                last = self._checked.get((host.name, id))
                is_unchanged = last is not None and last[0] is state and last[1] == revision
                if state.spec is None or is_unchanged:
                    continue
                self._checked[host.name, id] = state, revision
                said = verdict(agent.here, deployment)
                if said["state"] == "degraded" and not said["problems"]:
                    self.found(cluster, f"{host.name} calls {state.name} degraded, but names no problem")
                elif said["state"] != "degraded" and (slot := _broken_replica(agent, state)):
                    self.found(cluster, f"{host.name} names no problem of {state.name}, although {slot} does not run")


def _broken_replica(agent: Agent, state: State) -> Slot | None:
    """Return a replica that no live node runs or starts, as far as ``agent`` knows. One that has ended is excused."""
    assert state.spec is not None
    ended = {status.slot for status in state.endings}
    for slot in replica_slots(state.spec):
        live = {promise.state for promise in state.by_slot.get(slot, ()) if promise.node in agent.alive}
        if slot not in ended and live <= {PromiseState.FAILING, PromiseState.WITHDRAWN}:
            return slot
    return None
