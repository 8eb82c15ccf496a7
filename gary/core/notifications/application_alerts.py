"""Find the problems of an application that are worth a message. No IO."""

from __future__ import annotations

import hashlib
import math
from collections.abc import Iterator

from gary.core.backups.history import backup_of, is_overdue, last_record
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.state import State
from gary.core.deployments.health.problems import of_home, problems
from gary.core.deployments.jobs.run_records import RunResult
from gary.core.deployments.jobs.scheduled_runs import recent_runs
from gary.core.deployments.scheduling.assignment import current_assignments, is_wanted
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.deployments.scheduling.rebalancing import relocations
from gary.core.notifications.host_alerts import PLANNED_S, name_of, patience_for
from gary.core.notifications.node_interface import NotifyingNode
from gary.core.notifications.notices import REMEMBERED_S, Alert, Kind, Subject
from gary.identity import DeploymentId, NodeId, service_of
from gary.problem_codes import ProblemCode
from gary.reasons import describe
from gary.shell_commands import shell_command

LASTING_S = 60.0
"""What Gary repairs within this time is not reported."""
PILED_S = 300.0
_OUTCOMES = (RunResult.SUCCEEDED, RunResult.FAILED, RunResult.MISSED)


def of_document(here: NotifyingNode, deployment: Deployment) -> Iterator[Alert]:
    """Yield the alerts that every member can see."""
    id, state, view = deployment.id, deployment.state, deployment.view()
    yield from _degraded(here, id, state, view)
    yield from _failovers(here, id, state)
    yield from _updates(id, state)
    yield from _backups(id, state, here.clock.wall_s())
    yield from _jobs(id, state, view)
    yield from _piles(here, id, state, view)


def of_copies(here: NotifyingNode, deployment: Deployment) -> Iterator[Alert]:
    """Yield the alerts about replicated data that only this node can see."""
    id, state = deployment.id, deployment.state
    for group_id, group in here.replicator.groups(id).items():
        local, late = group.local, group.late_copies
        name, action = f"{state.name}/{local.saved.store.name}", _status(state)
        if damage := local.store.damage:
            title = f"the data of {name} on {name_of(here, here.node)} is damaged"
            subject = Subject(Kind.DAMAGED, id, here.node, group_id)
            yield Alert(subject, title, f"Check that host's disk: {damage}", action, is_local=True)
        causes = [f"the copy on {name_of(here, node)} is behind" for node in late.holders if node in here.cluster.alive]
        if causes := sorted(causes) + ["too few hosts keep a copy"] * bool(late.unplaced):
            detail = f"A failover would lose more than max_data_loss, or cannot happen: {'; '.join(causes)}."
            subject = Subject(Kind.LATE, id, "", group_id)
            yield Alert(subject, f"a copy of {name} is late", detail, action, LASTING_S, is_local=True)
        if local.spec is not None and (failure := group.failure()):
            for problem in of_home(state, here.node, {local.slots: failure}):
                subject, detail = Subject(Kind.UNSERVED, id, "", group_id), describe(problem.cause)
                yield Alert(subject, f"{name} is not running", detail, action, LASTING_S, is_local=True)


def is_undecided(node: NodeId, state: State, subject: Subject) -> bool:
    """Whether ``node`` cannot tell that a problem has ended, although it has no alert for it."""
    entry = state.group_entries.get(subject.item)
    match subject.kind:
        case Kind.LATE | Kind.UNSERVED:
            return entry is not None and not entry.record.is_ended and entry.record.home != node
        case Kind.DAMAGED:
            return entry is not None and subject.node != node and subject.node in entry.nodes
    return subject.kind == Kind.FAILOVER


def _about(kind: Kind, id: DeploymentId, service: str) -> Subject:
    """A subject is remembered after its application is removed, so it must not have a name (rule 2)."""
    return Subject(kind, id, "", hashlib.blake2b(f"{id}/{service}".encode(), digest_size=8).hexdigest())


def _status(state: State) -> str:
    return f"Run: {shell_command('gary status {}', state.name)}"


def _degraded(here: NotifyingNode, id: DeploymentId, state: State, view: ClusterView) -> Iterator[Alert]:
    def alert(cause: str, detail: str, patience_s: float) -> Alert:
        title = f"{state.name} is degraded"
        return Alert(Subject(Kind.DEGRADED, id), title, detail, _status(state), max(LASTING_S, patience_s), cause)

    for problem in problems(state, view, here.cluster.paths, here.cluster.display_name, here.clock.wall_s()):
        host, node = name_of(here, problem.node), problem.node
        if problem.code == ProblemCode.NODE_NOT_RESPONDING:
            yield alert(node, f"It waits for {host}, which is down.", patience_for(here, node))
        else:
            cause = problem.code if problem.code == ProblemCode.REPLICA_FAILING else f"{problem.code} {node}"
            detail = f"On {host}, {problem.cause}" if node else problem.cause
            yield alert(cause, detail, PLANNED_S * here.cluster.is_drained(node))
    for slot, assignment in current_assignments(state, view).items():
        if assignment.holder is None and not (assignment.lost or assignment.held):
            ending = state.last_terminal_statuses.get(slot)
            if ending is None or not state.has_completed(slot, ending.node):
                yield alert(slot, f"No host can run {slot}.", 0.0)


def _failovers(here: NotifyingNode, id: DeploymentId, state: State) -> Iterator[Alert]:
    for entry in state.groups:
        if entry.takeover is not None and abs(here.clock.wall_s() - entry.takeover.at_s) < REMEMBERED_S:
            (former, at_s, lost_s), home = entry.takeover, entry.record.home
            title = f"{state.name}/{entry.slots[0]} failed over and lost up to {lost_s} s of writes to disk"
            time = f"{at_s // 3600 % 24:02}:{at_s // 60 % 60:02}:{at_s % 60:02} UTC"
            detail = f"{name_of(here, home)} took over from {name_of(here, former)} at {time}."
            yield Alert(Subject(Kind.FAILOVER, id, home, f"{entry.group} {at_s}"), title, detail, _status(state))


def _updates(id: DeploymentId, state: State) -> Iterator[Alert]:
    details = {service_of(each.slot): f"{each.slot}: {each.reason}" for each in state.failed_updates}
    details |= {name: f"Gary rolled it back. {each.reason}" for name, each in state.rolled_back.items()}
    for name in sorted(details.keys() & state.services.keys()):
        title, action = f"the update of {state.name}/{name} failed", _logs(state, name)
        yield Alert(_about(Kind.UPDATE, id, name), title, describe(details[name]), action, 5.0)


def _logs(state: State, service: str) -> str:
    return f"Run: {shell_command('gary logs {}/{} --previous', state.name, service)}"


def _backups(id: DeploymentId, state: State, now_s: float) -> Iterator[Alert]:
    if (backup := backup_of(state)) is None or (record := last_record(state, backup)) is None:
        return
    subject, action = Subject(Kind.BACKUP, id), f"Fix that, and run: {shell_command('gary backup {}', state.name)}"
    if failure := record.failure or record.check.damage:
        yield Alert(subject, f"the backup of {state.name} failed", failure, action)
    elif is_overdue(backup, record, now_s):
        detail = "The scheduled backup has not completed."
        action = f"Run: {shell_command('gary backup {}', state.name)}"
        yield Alert(subject, f"the backup of {state.name} is overdue", detail, action, LASTING_S)


def _jobs(id: DeploymentId, state: State, view: ClusterView) -> Iterator[Alert]:
    for slot in state.runs_by_slot:
        runs, service = [run for run in recent_runs(state, slot) if run.result in _OUTCOMES], state.service(slot)
        if service is None or not service.schedule or not is_wanted(state, view, slot):
            continue
        if runs and (last := runs[-1]).result is not RunResult.SUCCEEDED:
            title, detail = f"the job {state.name}/{service.name} failed", f"Its last run: {describe(last.reason)}"
            action = _logs(state, service.name) if last.result is RunResult.FAILED else _status(state)
            yield Alert(_about(Kind.JOB, id, service.name), title, detail, action)


def _piles(here: NotifyingNode, id: DeploymentId, state: State, view: ClusterView) -> Iterator[Alert]:
    """A service whose replicas all run on one host is reported only if ``gary rebalance`` would change that."""
    places: dict[str, list[NodeId]] = {}
    for slot, assignment in current_assignments(state, view).items():
        if assignment.holder is not None:
            places.setdefault(service_of(slot), []).append(assignment.holder.node)
    if not (piles := {name: nodes for name, nodes in places.items() if len(nodes) > 1 and len(set(nodes)) == 1}):
        return
    alive = sorted(view.alive)
    rooms = {node: room for node in alive if (room := here.cluster.room(node)) is not None}
    moves = relocations(state, view, rooms, (), here.networks.lacking(alive))
    movable = {service_of(slot) for move in moves for slot in move.slots}
    for name, nodes in piles.items():
        title = f"all {len(nodes)} replicas of {state.name}/{name} run on {name_of(here, nodes[0])}"
        action = f"Run: {shell_command('gary rebalance {}', state.name)}"
        patience_s = PILED_S if name in movable else math.inf
        detail = "Losing that host would stop them all at once."
        yield Alert(_about(Kind.PILED, id, name), title, detail, action, patience_s, str(name in movable))
