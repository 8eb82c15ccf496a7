"""Log an event when a problem of a deployment begins or ends."""

from __future__ import annotations

from itertools import chain
from typing import TYPE_CHECKING

from gary.core.deployments.documents.state import State
from gary.core.deployments.jobs.scheduled_runs import overdue_times
from gary.core.deployments.next_evaluation import WakeUp
from gary.core.deployments.node_interface import MemberNode
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.deployments.scheduling.loopback_hosts import displaced
from gary.model.identity import DeploymentId
from gary.model.problem_codes import kind_of

if TYPE_CHECKING:
    from gary.core.deployments.status.problems import Problem


class ProblemLog:
    def __init__(self, here: MemberNode) -> None:
        self._node = here
        self._logged: list[Problem] = []

    def consider(self, id: DeploymentId, state: State, view: ClusterView, wake_up: WakeUp) -> None:
        paths, groups = self._node.cluster.paths, [each for each in self._node.replicator.health(id) if each.failure]
        may_have_any = paths or groups or view.faults or view.unreachable or view.entries or state.runs
        may_wait = any(record.host not in view.alive for record in state.memory_use.values())
        large = (each for each in map(state.services.get, state.memory_by_service) if each is not None)
        slots = (f"{each.name}/{index + 1}" for each in large for index in range(each.replicas))
        may_wait = may_wait or any(slot not in state.active_promises for slot in slots)
        is_full = any(map(state.network.allocation.is_full, state.network.own))
        may_wait = may_wait or is_full or any(promise.reason.full_network for promise in state.promises)
        may_wait = may_wait or bool(
            state.loopback_records and any(displaced(state, chain(*state.active_promises.values())))
        )
        may_wait = may_wait or any(state.overrides.values())
        is_crashing = any(not each.is_over for each in state.crash_records)
        if not (self._logged or may_have_any or may_wait or state.address_users or state.data_findings or is_crashing):
            return
        from gary.core.deployments.status.problems import problems

        clock, names = self._node.clock, self._node.cluster.display_name
        for _, _, overdue_s in overdue_times(state, view):
            if overdue_s > clock.wall_s():
                wake_up.by(overdue_s - clock.wall_offset_s)
        found = problems(state, view, paths, names, clock.wall_s(), groups=groups, room_of=self._node.cluster.room)
        before, self._logged = self._logged, [each for each in found if kind_of(each.code).is_logged]
        for change, listed, others in (("ended", before, self._logged), ("began", self._logged, before)):
            for problem in (each for each in listed if each not in others):
                where = f" on {names(problem.node)}" if problem.node else ""
                message = f"{change}{where}: {problem.cause}"
                self._node.events.tell("problem", message, deployment=state.name, is_common=True)
