"""Collects the members' reports about a deployment's replicated groups. Each node knows only its own snapshots."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING

from gary.core.commands.command import Command
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.node_names import listed
from gary.core.commands.peers import ask_all
from gary.core.commands.replication.member_reports import ListedSnapshot, MemberReport, decode, encode, own_report
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.state import State
from gary.core.deployments.replication.replicated_groups import (
    GroupSpec,
    is_replicating,
    replicated_groups,
    stored_sources,
    would_split,
)
from gary.core.deployments.scheduling.assignment import live_members
from gary.core.deployments.scheduling.grades import Fitness
from gary.core.replication.failover.protocol import Record
from gary.core.replication.fitness import SelfReport, fitness_of
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import NodeId, Slot, index_of, service_of
from gary.protocol import operations as ops
from gary.spec import sources
from gary.text.shell_commands import shell_command

if TYPE_CHECKING:
    from gary.core.replication.group import Group
    from gary.protocol.replies.replication import GroupReportsReply

STATUS_HINT = "'gary status' shows the state of the copies"


@dataclass(frozen=True, slots=True)
class Survey:
    """What the reachable members know about one group. ``spec`` is None if it is no longer replicated.

    ``record`` is the newest that any of them has. ``is_active``: the group has begun, and not ended.
    """

    id: str
    slots: tuple[Slot, ...]
    spec: GroupSpec | None
    is_active: bool
    record: Record
    reports: Mapping[NodeId, MemberReport]

    @property
    def name(self) -> Slot:
        return self.slots[0]

    @property
    def home(self) -> MemberReport | None:
        """The report of the home, unless that is unreachable or has given up the data."""
        report = self.reports.get(self.record.home)
        return report if report is not None and report.is_home else None

    @property
    def may_home_serve(self) -> bool:
        """Whether the home says that the services run, or has not answered while a member still hears from it."""
        if self.record.home in self.reports:
            return self.home is not None and (self.home.is_serving or self.home.may_home_serve)
        return any(each.may_home_serve and each.record.home == self.record.home for each in self.reports.values())

    @property
    def job_starts(self) -> list[tuple[str, float]]:
        """The name and the Unix time of the last jobs that have started on the reachable members."""
        return [(job, s) for each in self.reports.values() for job, times in each.job_starts.items() for s in times]

    def copies(self) -> list[tuple[NodeId, ListedSnapshot]]:
        """Return each reachable member's newest snapshot, the newest first."""
        found = [(node, report.newest) for node, report in sorted(self.reports.items()) if report.newest is not None]
        return sorted(found, key=lambda copy: copy[1].position, reverse=True)

    def fitness(self, here: CommandedNode, state: State, node: NodeId) -> Fitness:
        """Return how well a reachable member could serve the group."""
        report = self.reports[node]
        said = SelfReport("; ".join(report.errors), report.obstacle, report.has_failed_to_start)
        return fitness_of(here, state, self.slots, node, said)

    def damaged_copies(self) -> list[tuple[NodeId, ListedSnapshot]]:
        """The same for the members other than the home that have only damaged snapshots."""
        found = [
            (node, it.snapshots[-1])
            for node, it in sorted(self.reports.items())
            if it.snapshots and it.snapshots[-1].is_damaged and not (it.newest or it.is_home)
        ]
        return sorted(found, key=lambda copy: copy[1].position, reverse=True)


async def report_groups(here: CommandedNode, command: Command, deployment: Deployment) -> GroupReportsReply:
    return {"groups": {id: encode(own_report(group)) for id, group in here.replicator.groups(deployment.id).items()}}


async def survey(here: CommandedNode, deployment: Deployment) -> list[Survey]:
    """Return a survey of each present and former group: at once if there is none, else within a second."""
    if not _slots_by_group(deployment.state):
        return []
    others = [node for node in live_members(deployment.state, deployment.view()) if node != here.node]
    answers = await ask_all(here, others, ops.GROUP_REPORTS, {"deployment": deployment.id})
    state, own, surveys = deployment.state, here.replicator.groups(deployment.id), []
    for id, slots in _slots_by_group(state).items():
        reports = _reports_about(here, id, answers) | ({here.node: own_report(own[id])} if id in own else {})
        records = [report.record for report in reports.values()]
        records += [state.data.group_entries[id].record] if id in state.data.group_entries else []
        record = max(records, key=lambda record: record.rank, default=Record())
        spec = replicated_groups(state).get(id)
        # After a removal and a new deploy, the document has no entry until the home has returned.
        is_resumed = id not in state.data.group_entries and bool(record.voters) and not record.is_ended
        surveys.append(Survey(id, slots, spec, is_replicating(state, id) or is_resumed, record, reports))
    return surveys


async def survey_held(here: CommandedNode, deployment: Deployment) -> list[Survey]:
    """Like ``survey``, but raises ``CommandError`` if this node no longer has the deployment by then."""
    surveys = await survey(here, deployment)
    if here.deployments.get(deployment.id) is not deployment or deployment.state.effective is None:
        raise CommandError(ErrorCode.NOT_FOUND, "the deployment is no longer on this node")
    return surveys


async def survey_all(here: CommandedNode) -> dict[Deployment, list[Survey]]:
    return await here.tasks.all_of({deployment: survey(here, deployment) for deployment in here.deployments.values()})


def _slots_by_group(state: State) -> dict[str, tuple[Slot, ...]]:
    """Return the slots of the groups in the spec, followed by those of former groups."""
    current = {id: spec.slots for id, spec in replicated_groups(state).items()}
    return current | {id: entry.slots for id, entry in state.data.group_entries.items() if id not in current}


def _reports_about(
    here: CommandedNode, group: str, answers: Mapping[NodeId, GroupReportsReply]
) -> dict[NodeId, MemberReport]:
    reports = {}
    for node, answer in sorted(answers.items()):
        groups = answer.get("groups")
        try:
            if isinstance(groups, dict) and group in groups:
                reports[node] = decode(groups[group])
        except ValueError:
            here.counters["messages_malformed"] += 1
    return reports


def surveys_named(surveys: Sequence[Survey], application: str, name: str) -> list[Survey]:
    """Return the groups of ``SERVICE`` or ``SERVICE/INDEX``, the present one first. Raises ``CommandError``."""
    slots = sorted({slot for each in surveys for slot in each.slots if name in (slot, service_of(slot))})
    if not slots:
        services = sorted({service_of(each.name) for each in surveys})
        hint = f"the replicated services are {listed(services)}" if services else "x-gary.replicate turns that on"
        raise CommandError(ErrorCode.NOT_FOUND, f"{application} has no replicated service {name!r}", hint)
    found = [each for each in surveys if slots[0] in each.slots]
    if not set(slots).issubset(found[0].slots):
        hint = f"name one of them, such as {application}/{slots[0]}"
        raise CommandError(ErrorCode.BAD_REQUEST, f"{name} has {len(slots)} replicas with their own data", hint)
    return found


def active_survey(surveys: Sequence[Survey], application: str, name: str) -> Survey:
    """Return the named group. Raises ``CommandError`` unless its data is being replicated."""
    found = surveys_named(surveys, application, name)[0]
    if found.spec is None or not found.is_active:
        hint = "to use its copies, first deploy it with replicate again" if found.is_active else STATUS_HINT
        raise CommandError(ErrorCode.CONFLICT, f"the data of {found.name} is not replicated now", hint)
    return found


def ending_survey(state: State, surveys: Sequence[Survey], name: str) -> Survey | None:
    """Return a group that an edit is ending, if it has data of ``SERVICE`` or ``SERVICE/INDEX``."""
    service, index = state.service(name), name.partition("/")[2]
    if service is None or (service.replicas > 1 and not index):
        return None
    ending = (
        each for each in surveys if each.spec is None and each.is_active and index_of(each.name) == (index or "1")
    )
    written = set(sources(service))
    found = next((each for each in ending if written & stored_sources(state, state.data.group_entries[each.id])), None)
    if found is not None and would_split(state, found.id):
        message = f"cannot promote {name}: since the last deploy, a service also needs data that is not in this copy"
        raise CommandError(ErrorCode.CONFLICT, message, shell_command("first run: gary rollback {}", state.name))
    return found


def hosts_of(application: str, surveys: Sequence[Survey], id: str) -> tuple[Survey, dict[NodeId, ListedSnapshot]]:
    """Return the group of the snapshot ``id``, and the reachable members that have it. Raises ``CommandError``."""
    for each in surveys:
        if hosts := {node: s for node, report in sorted(each.reports.items()) for s in report.snapshots if s.id == id}:
            return each, hosts
    listing = shell_command("gary snapshots {}/{}", application, surveys[0].name if surveys else "SERVICE")
    raise CommandError(ErrorCode.NOT_FOUND, f"no such snapshot {id!r}", f"'{listing}' lists the snapshots")


def readers_of(application: str, surveys: Sequence[Survey], id: str) -> list[NodeId]:
    """Return the members from which to read the snapshot ``id``: those on which it is intact, if there are any."""
    found, hosts = hosts_of(application, surveys, id)
    return [n for n, each in hosts.items() if not (each.is_damaged or found.reports[n].is_unreadable)] or list(hosts)


def local_group(here: CommandedNode, command: Command, deployment: Deployment) -> Group:
    """Return this node's part in the group that a member's request names. Raises ``CommandError``."""
    group = here.replicator.groups(deployment.id).get(command["group"])
    if group is None:
        raise CommandError(ErrorCode.CONFLICT, "it does not know the replicated data yet")
    return group
