"""Handles ``gary export-data``: finds the hosts with a removed application's newest data, and lets them export it."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from gary.core.commands.command import Command, Json
from gary.core.commands.deployment_lookup import ADVERTISEMENT_WAIT_S, may_be_held
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.node_names import find_node, listed
from gary.core.commands.peers import ask_each
from gary.core.commands.replication.export_plan import Export, LeftCopy, Undecided, decode_copy, plan_export
from gary.core.messaging.rpc import WINDOW
from gary.core.replication.failover.records import encode_record
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import DeploymentId, NodeId, index_of
from gary.protocol import operations as ops
from gary.protocol.reading import read_or_none
from gary.protocol.replies.replication import ExportLeftDataReply, LeftData
from gary.text.shell_commands import shell_command

if TYPE_CHECKING:
    from gary.protocol.replies.common import Progress
    from gary.protocol.replies.replication import ExportDataReply, ExportedRow, RankedData, ReportLeftDataReply

ANSWER_WAIT_S = 15.0
"""A host may first have to mount its stores."""
REMOVAL_WAIT_S = 300.0
POLL_S = 0.5
PROGRESS_S = 5.0


@dataclass(slots=True)
class _Survey:
    """``groups``: each group's copies by host. ``silent``: why each host that may return has not answered.

    ``owners``: the names of the hosts that are known to have data. ``since``, ``turn``: the highest of their claims.
    """

    groups: dict[str, dict[NodeId, LeftCopy]] = field(default_factory=dict)
    answered: set[NodeId] = field(default_factory=set)
    silent: dict[NodeId, str] = field(default_factory=dict)
    owners: dict[NodeId, str] = field(default_factory=dict)
    since: int = 0
    turn: int = 0


async def export_data(here: CommandedNode, command: Command[Progress]) -> ExportDataReply:
    name = command["application"]
    id = here.enrolment.id_of(name)

    def tell(message: str) -> None:
        command.send({"message": message})

    survey = await _survey(here, name, tell)
    names = {node: here.cluster.display_name(node) for node in survey.answered | survey.silent.keys()}
    chosen = [find_node(each, names) for each in command["from"] or ()]
    exports = {}
    for group, copies in sorted(survey.groups.items()):
        plan = plan_export(copies, survey.silent, chosen)
        if isinstance(plan, Undecided):
            raise _undecided(here, name, survey, copies, plan)
        if plan is not None:
            exports[group] = plan
    nodes = {export.node for export in exports.values()} | (survey.owners.keys() & survey.answered)

    def ask(node: NodeId) -> Json:
        groups = {group: export.force_count for group, export in exports.items() if export.node == node}
        return {"application": name, "groups": groups, "claim": [survey.since, survey.turn + 1]}

    replies = {node: await _export_on(here, node, ask(node), tell) for node in sorted(nodes)}
    data = _newest(here, replies)
    unasked = {node: why for node, why in survey.silent.items() if node in {*survey.owners, *here.cluster.owners(id)}}
    if not data and unasked:
        message = f"cannot find the data of {name}: {_reasons(here, survey, unasked)}"
        raise CommandError(ErrorCode.UNAVAILABLE, message, "run the command again when every host answers")
    if not data:
        message = f"no host has data of a removed application {name!r}"
        silent = f", but {_reasons(here, survey, survey.silent)}" if survey.silent else ""
        raise CommandError(ErrorCode.NOT_FOUND, message + silent, "'gary volumes' lists the data on a host")
    warnings = [*_warnings(here, name, survey, exports, unasked), *_host_warnings(here, replies)]
    return {"application": name, "hosts": sorted({row["host"] for row in data}), "data": data, "warnings": warnings}


async def export_group(here: CommandedNode, name: str, group: str, kept: Iterable[str]) -> list[str]:
    """Export one group for a deploy, and return notes. ``kept``: see ``ExportData``. Raises ``CommandError``."""
    survey = await _survey(here, name, _ignore)
    copies = survey.groups.get(group, {})
    plan = plan_export(copies, survey.silent, ()) if copies else None
    if not isinstance(plan, Export):
        raise _undecided(here, name, survey, copies, plan or Undecided(tuple(survey.silent), ()))
    arguments = {"application": name, "groups": {group: plan.force_count}, "claim": [survey.since, survey.turn + 1]}
    reply = await _export_on(here, plan.node, {**arguments, "kept": sorted(kept)}, _ignore)
    return [f"{here.cluster.display_name(plan.node)} keeps unused data as {each}" for each in reply["renamed"]]


async def announce_ends(here: CommandedNode, name: str) -> None:
    """Tell the holders of exported groups, which would otherwise begin again from their copies."""
    for group, copies in sorted((await _survey(here, name, _ignore)).groups.items()):
        record = max((copy.record for copy in copies.values()), key=lambda each: each.rank)
        arguments = {"id": here.enrolment.id_of(name), "records": {group: encode_record(record)}}
        behind = [node for node, copy in copies.items() if record.is_ended and not copy.record.is_ended]
        for node, reply in (await ask_each(here, behind, ops.END_LEFT_GROUPS, arguments, ANSWER_WAIT_S)).items():
            if isinstance(reply, CommandError):
                message = f"cannot tell {here.cluster.display_name(node)} that its copy is outdated: {reply.message}"
                raise CommandError(ErrorCode.UNAVAILABLE, message, "run the command again")


def _ignore(progress: str) -> None:
    """The response to a deploy is not streamed."""


async def _survey(here: CommandedNode, name: str, tell: Callable[[str], None]) -> _Survey:
    """Ask all hosts, until none of them is still stopping the application or exporting its data."""
    id, began_at, told = here.enrolment.id_of(name), here.clock.now, ""

    async def ask(node: NodeId) -> ReportLeftDataReply | CommandError:
        try:
            return await here.tasks.call(node, ops.REPORT_LEFT_DATA, {"id": id}, ANSWER_WAIT_S)
        except CommandError as error:
            return error

    while may_be_held(here, id) and here.clock.now < began_at + ADVERTISEMENT_WAIT_S:
        await here.tasks.sleep(POLL_S)
    while True:
        replies = await here.tasks.all_of({node: ask(node) for node in sorted({here.node, *here.cluster.alive})})
        answers = {node: reply for node, reply in replies.items() if not isinstance(reply, CommandError)}
        if _is_deployed(here, id, answers):
            hint = (
                f"stop it first with '{shell_command('gary remove {}', name)}', which keeps its volumes and bind mounts"
            )
            raise CommandError(ErrorCode.CONFLICT, f"cannot export the data of {name}: it is still deployed", hint)
        if not (busy := [node for node, answer in answers.items() if answer.get("is_busy")]):
            return _collect(here, replies)
        hosts = listed(sorted(map(here.cluster.display_name, busy)))
        is_removing = any(answers[node].get("is_removing") for node in busy)
        if is_removing and here.clock.now > began_at + REMOVAL_WAIT_S:
            message = f"cannot export the data of {name}: its containers on {hosts} have not stopped"
            raise CommandError(ErrorCode.TIMEOUT, message, "run 'gary doctor' there")
        waiting = f"waiting for {'the containers to stop' if is_removing else 'an export that is running'} on {hosts}"
        if waiting != told:
            tell(told := waiting)
        await here.tasks.sleep(POLL_S)


def _is_deployed(here: CommandedNode, id: DeploymentId, answers: Mapping[NodeId, ReportLeftDataReply]) -> bool:
    """A host that is down still advertises a removed deployment, so it counts only without a sign of the removal."""
    if any(answer.get("is_deployed") for answer in answers.values()):
        return True
    was_removed = id in here.tombstones or any(each.get("groups") or each.get("owners") for each in answers.values())
    return any(n not in answers and (n in here.cluster.alive or not was_removed) for n in here.cluster.responsible(id))


def _collect(here: CommandedNode, replies: Mapping[NodeId, ReportLeftDataReply | CommandError]) -> _Survey:
    survey = _Survey(silent=dict.fromkeys(here.cluster.away(), "is unreachable"))
    for node, reply in replies.items():
        if isinstance(reply, CommandError):
            survey.silent[node] = f"has not answered ({reply.message})"
        elif (left := read_or_none(LeftData, reply)) is None:
            survey.silent[node] = "has sent an invalid answer"
        else:
            try:
                copies = {group: decode_copy(fields) for group, fields in left["groups"].items()}
            except ValueError as error:
                survey.silent[node] = f"has sent an {error}"
                continue
            for group, copy in copies.items():
                survey.groups.setdefault(group, {})[node] = copy
            survey.answered.add(node)
            survey.owners |= left["owners"]
            survey.since, survey.turn = max(survey.since, left["since"]), max(survey.turn, left["turn"])
    recorded = {node for copies in survey.groups.values() for copy in copies.values() for node in copy.record.nodes}
    for node in sorted((recorded | survey.owners.keys()) - survey.answered - here.cluster.left):
        survey.silent.setdefault(node, "is unreachable")  # Gossip forgets a node that is down for long.
    return survey


async def _export_on(
    here: CommandedNode, node: NodeId, arguments: Json, tell: Callable[[str], None]
) -> ExportLeftDataReply:
    tasks, host, began_at = here.tasks, here.cluster.display_name(node), here.clock.now

    async def show_progress() -> None:
        await tasks.sleep(1.0)
        while True:
            tell(f"copying the data on {host} ({here.clock.now - began_at:.0f} s)")
            await tasks.sleep(PROGRESS_S)

    progress, operation = tasks.start(show_progress()), ops.EXPORT_LEFT_DATA
    try:
        if node == here.node:
            return await tasks.call(node, operation, arguments, ANSWER_WAIT_S)
        reply = await tasks.stream(node, operation, arguments, ANSWER_WAIT_S, lambda item: None, lambda: WINDOW)
        if (valid := read_or_none(ExportLeftDataReply, reply)) is None:
            raise CommandError(ErrorCode.UNAVAILABLE, "it has sent an invalid answer")
        return valid
    except CommandError as error:
        if error.code is ErrorCode.CONFLICT:
            raise
        message = f"cannot export the data of {arguments['application']} on {host}: {error.message}"
        raise CommandError(error.code, message, "run the command again, which continues the export") from error
    finally:
        progress.cancel()


def _newest(here: CommandedNode, replies: Mapping[NodeId, ExportLeftDataReply]) -> list[ExportedRow]:
    """Return the hosts' volumes and paths, without those that a host has kept from before a slot went elsewhere."""
    found = [(here.cluster.display_name(node), row) for node, reply in replies.items() for row in reply["data"]]
    best = {_identity(row): row["rank"] for _, row in sorted(found, key=lambda each: each[1]["rank"])}
    newest = (_on_host(host, row) for host, row in found if row["rank"] == best[_identity(row)])
    return sorted(newest, key=lambda row: (row["host"], row["slot"], row["name"]))


def _identity(row: RankedData) -> tuple[str, str]:
    """Each replica index has its own data. An anonymous volume has another name on each host."""
    return (row["target"], row["slot"]) if row["target"] else (row["name"], index_of(row["slot"]))


def _on_host(host: str, row: RankedData) -> ExportedRow:
    return {
        "kind": row["kind"],
        "target": row["target"],
        "was_replicated": row["was_replicated"],
        "relative_path": row["relative_path"],
        "earlier": row["earlier"],
        "hostname": row["hostname"],
        "host": host,
        "name": row["name"],
        "slot": row["slot"],
    }


def _undecided(
    here: CommandedNode, name: str, survey: _Survey, copies: Mapping[NodeId, LeftCopy], plan: Undecided
) -> CommandError:
    reasons = {node: survey.silent.get(node) or _lack(copies.get(node)) for node in plan.missing}
    cause = f"the newest may be on a host that cannot be used: {_reasons(here, survey, reasons)}"
    message = f"cannot export the data of {name}: {cause if reasons else 'no host knows which copy is the newest'}"
    hints = ["run the command again when that is fixed"] if reasons else []
    if plan.choices:
        host = here.cluster.display_name(plan.choices[0])
        choose = shell_command("gary export-data {} --from {}", name, host)
        hints.append(f"to use the data on {host} ({_age(here, copies[plan.choices[0]])}), run '{choose}'")
    return CommandError(ErrorCode.UNAVAILABLE, message, "; or, ".join(hints))


def _lack(copy: LeftCopy | None) -> str:
    return f"cannot open it ({copy.error})" if copy is not None and copy.error else "is gone, or no longer has it"


def _age(here: CommandedNode, copy: LeftCopy) -> str:
    if copy.has_live_data:
        return "all that was written there"
    age_s = max(0.0, here.clock.wall_s() - copy.taken_s)
    return f"a copy from {f'{age_s / 60:.0f} min' if age_s > 120 else f'{age_s:.0f} s'} ago, without later writes"


def _reasons(here: CommandedNode, survey: _Survey, reasons: Mapping[NodeId, str]) -> str:
    return listed(sorted(f"{_name(here, survey, node)} {reason}" for node, reason in reasons.items()))


def _name(here: CommandedNode, survey: _Survey, node: NodeId) -> str:
    is_known = node == here.node or here.cluster.profile(node) is not None
    return here.cluster.display_name(node) if is_known else survey.owners.get(node) or node[:8]


def _warnings(
    here: CommandedNode, name: str, survey: _Survey, exports: Mapping[str, Export], unasked: Iterable[NodeId]
) -> Iterable[str]:
    for group, export in exports.items():
        copies, host = survey.groups[group], here.cluster.display_name(export.node)
        if export.is_chosen:
            yield f"used the data on {host}: {_age(here, copies[export.node])}"
        for other in (here.cluster.display_name(n) for n, c in copies.items() if n != export.node and c.has_live_data):
            choose = shell_command("gary export-data {} --from {}", name, other)
            yield f"{other} ran the services before {host}, and may have other writes; to use its data, run '{choose}'"
    if nodes := {*unasked, *(node for export in exports.values() for node in export.unasked)}:
        yield f"not every host with data was asked: {_reasons(here, survey, {n: survey.silent[n] for n in nodes})}"


def _host_warnings(here: CommandedNode, replies: Mapping[NodeId, ExportLeftDataReply]) -> Iterable[str]:
    for node, reply in replies.items():
        if renamed := ", ".join(reply["renamed"]):
            yield (
                f"{here.cluster.display_name(node)} had other data in the same place, perhaps from an earlier "
                f"'docker compose up'; it is kept as {renamed}"
            )
        for pair in reply["skipped"]:
            match pair:
                case [slot, rival]:
                    yield (
                        f"the data of {slot} stays replicated, because {rival} uses the same volumes on "
                        f"{here.cluster.display_name(node)}; to export it too, deploy again and move one of them"
                    )
