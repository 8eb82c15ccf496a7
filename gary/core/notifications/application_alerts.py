"""Turn the problems of an application into alerts, and add its failovers. No IO."""

from __future__ import annotations

import hashlib
from collections.abc import Iterator
from dataclasses import replace
from itertools import takewhile

from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.state import State
from gary.core.deployments.replication.replicated_groups import is_replicating, replicated_groups
from gary.core.deployments.status.current_problems import current_problems
from gary.core.deployments.status.group_health import GroupHealth
from gary.core.deployments.status.problems import Problem, of_group, on_one_node
from gary.core.deployments.volumes.data_mounts import data_left_behind
from gary.core.notifications.host_alerts import LOST_S, PLANNED_S, is_under_maintenance, patience_for
from gary.core.notifications.node_interface import NotifyingNode
from gary.core.notifications.notices import REMEMBERED_S, TURN_S, Alert, Kind, Subject
from gary.core.replication.prediction import Obstacle, fate_of, recorded_group
from gary.model.identity import DeploymentId, NodeId
from gary.model.problem_codes import CERTIFICATE_CODES, ProblemCode
from gary.model.promotion_hints import promotion_hint
from gary.text.shell_commands import shell_command

SECOND_INSTANCE_S = 5.0
"""After a take-over, a busy engine may list the stop of Compose's container later than the start of Gary's."""
LASTING_S = 60.0
"""What Gary repairs within this time is not reported."""
PILED_S = 300.0
FAILOVER_S = LOST_S + TURN_S
"""A failover is told after its cause, the loss of a host, which another node may report."""
ROLLBACK_S = 5.0
"""The alert about a failed update waits this long, so that it can tell of the rollback."""
OVERRIDDEN_S = 5.0
"""A command that still runs tells its user within this time, which ends the problem."""
CRASH_LOOP_S = 5.0
"""Three crashes have already taken their time."""


def of_document(here: NotifyingNode, deployment: Deployment) -> Iterator[Alert]:
    """Yield the alerts that every member can see."""
    id, state = deployment.id, deployment.state
    for problem in current_problems(here, state, deployment.view()):
        has_own_alert = not problem.degrades or problem.code == ProblemCode.SECOND_INSTANCE
        yield from _failed(id, problem) if has_own_alert else _degraded(here, id, state, problem)
    yield from _failovers(here, id, state)
    yield from _promotions(here, id, state)


def of_copies(here: NotifyingNode, deployment: Deployment) -> Iterator[Alert]:
    """Yield the alerts about replicated data that only this node can see."""
    for group in here.replicator.health(deployment.id):
        for problem in of_group(deployment.state, group, here.cluster.display_name):
            yield from _of_group(here, deployment, group, problem)


def of_removals(here: NotifyingNode) -> Iterator[Alert]:
    """Yield the commands of this node that a removal has discarded. Other nodes see the title, so it has no name."""
    since_s, host = here.clock.wall_s() - REMEMBERED_S, here.cluster.display_name(here.node)
    for event in takewhile(lambda each: each.at_s > since_s, reversed(here.events.past)):
        if event.kind == "superseded":
            subject, title = (
                Subject(Kind.DISCARDED, "", here.node, str(event.at_s)),
                f"a command on {host} was discarded",
            )
            detail, action = f"In {event.deployment}, {event.message}.", "Deploy it again if you need it"
            yield Alert(subject, title, detail, action, is_local=True)


def _of_group(here: NotifyingNode, deployment: Deployment, group: GroupHealth, problem: Problem) -> Iterator[Alert]:
    def alert(kind: Kind, node: NodeId, title: str, detail: str, patience_s: float = LASTING_S) -> Alert:
        subject = Subject(kind, deployment.id, node, group.id)
        return Alert(subject, title, detail, _status(deployment.state), patience_s, is_local=True)

    name, host = f"{deployment.name}/{group.slots[0]}", here.cluster.display_name(problem.node)
    late, risk = f"a copy of {name} is late", "A failover would lose more than max_data_loss, or cannot happen"
    match problem.code:
        case ProblemCode.DATA_DAMAGED | ProblemCode.COPY_DAMAGED:
            yield alert(Kind.DAMAGED, problem.node, problem.title, f"Check that host's disk: {problem.cause}", 0.0)
        case ProblemCode.DATA_NOT_SERVED:
            yield alert(Kind.UNSERVED, "", f"{name} is not running", problem.cause)
        case ProblemCode.DATA_DISK_FULL:
            yield alert(Kind.UNSERVED, "", f"the disk of {name} is full", f"On {host}, {problem.cause}")
        case ProblemCode.DATA_NOT_REPLICATED:
            yield alert(Kind.UNREPLICATED, problem.node, problem.title, f"On {host}: {problem.cause}")
        case ProblemCode.COPY_LATE if problem.node in here.cluster.alive:  # A host that is down has its own alert.
            yield alert(Kind.LATE, "", late, f"{risk}: the copy on {host} is behind.")
        case ProblemCode.COPIES_BEHIND:
            yield alert(Kind.BEHIND, "", problem.title, f"{_capitalised(problem.cause)}.", 0.0)
        case ProblemCode.COPY_UNPLACED:
            yield alert(Kind.LATE, "", late, f"{risk}: {problem.cause}.")


def is_undecided(node: NodeId, state: State, subject: Subject) -> bool:
    """Whether ``node`` cannot tell that a problem has ended, although it has no alert for it."""
    entry = state.data.group_entries.get(subject.item)
    match subject.kind:
        case Kind.LATE | Kind.BEHIND | Kind.UNSERVED:
            return entry is not None and not entry.record.is_ended and entry.record.home != node
        case Kind.DAMAGED:
            return entry is not None and subject.node != node and subject.node in entry.nodes
        case Kind.UNREPLICATED:
            is_pending = subject.item in replicated_groups(state) and not is_replicating(state, subject.item)
            return is_pending and subject.node != node and subject.node in state.holders
        case Kind.PILED if subject == _about(Kind.PILED, subject.deployment, ""):  # A new holder may have no copy yet.
            groups = ((state.data.group_entries.get(id), group) for id, group in replicated_groups(state).items())
            return any(each and len(each.record.holders) > group.settings.copies for each, group in groups)
        case Kind.PILED:  # Replicas that cannot move for the moment are still on one host.
            piles = on_one_node(promises[0] for promises in state.active_promises.values())
            return any(subject == _about(Kind.PILED, subject.deployment, name) for name in piles)
    return subject.kind == Kind.FAILOVER


def _about(kind: Kind, id: DeploymentId, service: str) -> Subject:
    """A subject is remembered after its application is removed, so it must not have a name (rule 2)."""
    return Subject(kind, id, "", hashlib.blake2b(f"{id}/{service}".encode(), digest_size=8).hexdigest())


def _status(state: State) -> str:
    return f"Run: {shell_command('gary status {}', state.name)}"


def _capitalised(text: str) -> str:
    return text[:1].upper() + text[1:]


def _degraded(here: NotifyingNode, id: DeploymentId, state: State, problem: Problem) -> Iterator[Alert]:
    """Each ``cause`` has its own time, so that a series of short problems, as in a deploy, makes no message."""
    node, host = problem.node, here.cluster.display_name(problem.node)
    cause, detail = f"{problem.code} {node}", f"On {host}, {problem.cause}" if node else problem.cause
    patience_s = PLANNED_S * is_under_maintenance(here, node)
    patience_s = max(LASTING_S, patience_s)
    match problem.code:
        case ProblemCode.CRASH_LOOP:
            cause, patience_s = problem.code, CRASH_LOOP_S
        case ProblemCode.NODE_NOT_RESPONDING:
            detail, patience_s = f"It waits for {host}, which is down.", max(LASTING_S, patience_for(here, node))
        case ProblemCode.REPLICA_FAILING:  # It stays one problem while the replica is tried on other hosts.
            cause = problem.code
        case ProblemCode.REPLICA_UNPLACED:
            cause, detail = problem.item, f"No host can run {problem.item}."
    title = f"{state.name} is degraded"
    yield Alert(Subject(Kind.DEGRADED, id), title, detail, _status(state), patience_s, cause)


def _failed(id: DeploymentId, problem: Problem) -> Iterator[Alert]:
    """A replica that waits for its data has no alert here, because it also has a problem that degrades."""
    title, action = problem.title, _capitalised(problem.fix)
    match problem.code:
        case ProblemCode.UPDATE_FAILED:
            yield Alert(_about(Kind.UPDATE, id, problem.item), title, problem.cause, action, ROLLBACK_S)
        case ProblemCode.COMMAND_OVERRIDDEN:
            yield Alert(_about(Kind.OVERRIDDEN, id, problem.item), title, f"{problem.cause}.", action, OVERRIDDEN_S)
        case ProblemCode.DATA_REPLACED | ProblemCode.DATA_LEFT_BEHIND:
            yield Alert(_about(Kind.OTHER_DATA, id, problem.item), title, f"{_capitalised(problem.cause)}.", action)
        case ProblemCode.WRITES_OUTSIDE_MOUNTS:
            yield Alert(_about(Kind.OUTSIDE_WRITES, id, problem.item), title, f"{_capitalised(problem.cause)}.", action)
        case code if code in CERTIFICATE_CODES:
            yield from _of_certificate(id, problem)
        case ProblemCode.JOB_FAILED:
            yield Alert(_about(Kind.JOB, id, problem.item), title, _capitalised(problem.cause), action)
        case ProblemCode.REPLICAS_NOT_SPREAD | ProblemCode.DEPENDS_ON_ZONE:
            yield Alert(_about(Kind.PILED, id, problem.item), title, f"{_capitalised(problem.cause)}.", action, PILED_S)
        case ProblemCode.SECOND_INSTANCE | ProblemCode.SECOND_INSTANCE_SUSPECTED:
            subject, detail = _about(Kind.SECOND_INSTANCE, id, problem.item), f"{_capitalised(problem.cause)}."
            yield Alert(
                subject, title, detail, action, SECOND_INSTANCE_S if problem.degrades else LASTING_S, problem.code
            )
        case ProblemCode.BACKUP_FAILED:
            yield Alert(Subject(Kind.BACKUP, id), title, problem.cause, action)
        case ProblemCode.BACKUP_OVERDUE:
            yield Alert(Subject(Kind.BACKUP, id), title, f"{_capitalised(problem.cause)}.", action, LASTING_S)


def _of_certificate(id: DeploymentId, problem: Problem) -> Iterator[Alert]:
    """An expired certificate has both alerts, so that its expiry is news and does not resolve the earlier one."""
    domain, detail, action = problem.item, f"{_capitalised(problem.cause)}.", _capitalised(problem.fix)
    if problem.code != ProblemCode.CERTIFICATE_EXPIRING:
        yield Alert(_about(Kind.CERTIFICATE, id, domain), problem.title, detail, action, LASTING_S)
    if problem.code != ProblemCode.CERTIFICATE_MISSING:
        title = f"the certificate of {domain} was not renewed"
        yield Alert(_about(Kind.RENEWAL, id, domain), title, detail, action, LASTING_S)


def _promotions(here: NotifyingNode, id: DeploymentId, state: State) -> Iterator[Alert]:
    """Yield an alert for each group whose only voter is down. It is due together with the alert about that host."""
    alive = here.cluster.alive
    for group, spec in replicated_groups(state).items():
        if not is_replicating(state, group) or not state.wants(spec.name):
            continue
        entry = state.data.group_entries[group]
        if (record := entry.record).home in alive or record.successor in alive:
            continue
        facts = replace(recorded_group(record, spec.mode), uncopied=data_left_behind(state, entry.slots))
        if fate_of(facts, record.nodes.intersection(alive)).obstacle in (Obstacle.HELD, Obstacle.ONLY_VOTER):
            name, host = f"{state.name}/{spec.name}", here.cluster.display_name(record.home)
            hint = promotion_hint(name, needs_force=True, host=host)
            detail = (
                f"No host takes over by itself. If you can bring {host} back, nothing is lost. To start from the "
                f"newest copy instead, {hint.precaution}, or two hosts may accept writes."
            )
            action = f"Then run: {hint.command}"
            subject = Subject(Kind.PROMOTE, id, "", group)
            yield Alert(subject, f"{name} waits for {host}", detail, action, patience_for(here, record.home))


def _failovers(here: NotifyingNode, id: DeploymentId, state: State) -> Iterator[Alert]:
    for entry in state.groups:
        if entry.takeover is not None and abs(here.clock.wall_s() - entry.takeover.at_s) < REMEMBERED_S:
            former, at_s, home = entry.takeover.former_home, entry.takeover.at_s, entry.record.home
            lost = entry.takeover.describe_loss(here.cluster.display_name(former))
            title = f"{state.name}/{entry.slots[0]} failed over and may have lost {lost}"
            time = f"{at_s // 3600 % 24:02}:{at_s // 60 % 60:02}:{at_s % 60:02} UTC"
            detail = f"{here.cluster.display_name(home)} took over from {here.cluster.display_name(former)} at {time}."
            yield Alert(
                Subject(Kind.FAILOVER, id, home, f"{entry.group} {at_s}"), title, detail, _status(state), FAILOVER_S
            )
