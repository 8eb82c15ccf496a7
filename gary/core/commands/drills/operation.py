"""Handles ``gary drill``: any member chooses the host, which runs the steps, cleans up and records the result."""

from __future__ import annotations

from typing import TYPE_CHECKING

from gary.core.backups.drills.removal import ends_with_command, remove_drill
from gary.core.commands.command import Command
from gary.core.commands.deployment_lookup import ADVERTISEMENT_WAIT_S, held
from gary.core.commands.drills.checks import parse_checks
from gary.core.commands.drills.data import hosts, sources
from gary.core.commands.drills.health import POLL_S, failure_logs
from gary.core.commands.drills.instance import new_drill
from gary.core.commands.drills.steps import DrillSteps, wanted_data
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.node_names import listed
from gary.core.commands.preconditions import check_is_application, check_not_expelled
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.drills.drill_records import DrillRecord
from gary.core.messaging.rpc import WINDOW, PeerLost
from gary.core.volumes.moves.node_interface import REQUEST_TIMEOUT_S
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import NodeId
from gary.protocol.operations import Operation
from gary.spec.drills import Drill, drill_name
from gary.text.shell_commands import shell_command

if TYPE_CHECKING:
    from gary.protocol.replies.backups import JobStep
    from gary.protocol.replies.drills import DrillReply, DrillReport

REMOVAL_WAIT_S = 120.0
_FAILURES = (ErrorCode.UNAVAILABLE, ErrorCode.TIMEOUT)
"""These errors are the result of a drill. Any other refuses it, and says nothing about the data."""


async def route(here: CommandedNode, command: Command[JobStep], original: Deployment) -> DrillReply:
    """Stream the drill's ``progress``, and reply with its report."""
    check_is_application(original)
    check_not_expelled(here)
    parse_checks(command["checks"] or ())
    if (drill := original.state.drill) is not None:
        hint = f"name the application, which is {drill.original}"
        raise CommandError(ErrorCode.CONFLICT, f"cannot drill {drill.name}: it is itself a drill", hint)
    command.send({"progress": "choosing a host"})
    await _wait_for_name(here, original.name)
    snapshot, backup = wanted_data(command)
    nodes = await hosts.candidates(here, original, snapshot, from_backup=bool(backup))
    return await (run(here, command, original) if here.node in nodes else _forward(here, command, original, nodes[0]))


async def _forward(here: CommandedNode, command: Command[JobStep], original: Deployment, node: NodeId) -> DrillReply:
    arguments = {field.name: command[field.name] for field in command.operation.fields} | {"deployment": original.id}
    operation: Operation[DrillReply, JobStep] = command.operation
    reply = here.tasks.stream(node, operation, arguments, REQUEST_TIMEOUT_S, command.send, lambda: WINDOW)
    try:
        return await here.tasks.timeout(reply, command["timeout_s"] + 3 * REMOVAL_WAIT_S)
    except PeerLost as error:
        message = f"the drill has no result: {here.cluster.display_name(node)} has restarted or is unreachable"
        hint = "its agent removes an instance that is not kept; try again when it is back"
        raise CommandError(ErrorCode.UNAVAILABLE, message, hint) from error


def name_users(here: CommandedNode, application: str) -> set[NodeId]:
    """Return the nodes that store a deployment with the name of the application's drill."""
    id = here.enrolment.id_of(drill_name(application))
    return {here.node} if id in here.deployments else set(here.cluster.responsible(id)) - {here.node}


async def _wait_for_name(here: CommandedNode, application: str) -> None:
    """Raise ``CommandError`` if the instance's name stays in use. The last drill may have ended a moment ago."""
    name, began_at = drill_name(application), here.clock.now
    id = here.enrolment.id_of(name)
    while nodes := name_users(here, application):
        is_removed = id in here.deployments and held(here, id) is None
        if here.clock.now >= began_at + (REMOVAL_WAIT_S if is_removed else ADVERTISEMENT_WAIT_S):
            where = listed(sorted(map(here.cluster.display_name, nodes)))
            hint = f"if it is an earlier drill, '{shell_command('gary status {}', name)}' shows how to remove it"
            raise CommandError(ErrorCode.NAME_TAKEN, f"cannot drill {application}: {name} exists on {where}", hint)
        await here.tasks.sleep(POLL_S)


async def run(here: CommandedNode, command: Command[JobStep], original: Deployment) -> DrillReply:
    """Run a drill on this node. Cancelling it removes the instance."""
    command.responder.item({})
    await _wait_for_name(here, original.name)
    if held(here, original.id) is not original:
        raise CommandError(ErrorCode.NOT_FOUND, "the application was removed")
    drill = new_drill(here, original, is_kept=command["keep"])
    with sources.opened(here, original, here.enrolment.id_of(drill.name)) as source:
        steps = DrillSteps(here, command, original, drill, source)
        report, reporter = steps.report, here.tasks.start(_report_progress(here, command, source))
        try:
            await _run_in_time(here, steps, source, command["timeout_s"])
            if (instance := _instance(here, drill)) is not None:
                report["logs"] = failure_logs(here, instance) if report["failures"] else []
                report["is_kept"] = not (instance.state.is_removed or ends_with_command(instance.state))
            failure = _public_failure(report, has_data=instance is not None and not source.failure)
        finally:
            reporter.cancel()
            if not report["is_kept"] and (instance := _instance(here, drill)) and not instance.state.is_removed:
                remove_drill(instance, here.clock.now)
                here.evaluate(instance.id)
    _record(here, original, report, failure)
    if not report["is_kept"] and _instance(here, drill) is not None:
        command.send({"progress": f"removing {drill.name}"})
        await _wait_for_removal(here, drill, report)
    return {"passed": not report["failures"], **report}


async def _run_in_time(here: CommandedNode, steps: DrillSteps, source: sources.DrillSource, timeout_s: float) -> None:
    try:
        await here.tasks.timeout(steps.run(), timeout_s)
    except CommandError as error:
        if error.code not in _FAILURES:
            raise
        step = f" ({source.job.step})" if error.code is ErrorCode.TIMEOUT else ""
        steps.report["failures"].append(error.message + step)


async def _report_progress(here: CommandedNode, command: Command[JobStep], source: sources.DrillSource) -> None:
    """Also send empty items. A node that has lost its client, for example in a restart, answers with a cancellation."""
    shown = ""
    while True:
        if (progress := source.progress()) != shown:
            command.send({"progress": (shown := progress)})
        elif command.asker:
            command.responder.item({})
        await here.tasks.sleep(POLL_S)


def _instance(here: CommandedNode, drill: Drill) -> Deployment | None:
    """Return the instance of this very drill, and never another deployment with its name."""
    found = here.deployments.get(here.enrolment.id_of(drill.name))
    return found if found is not None and found.state.drill == drill else None


async def _wait_for_removal(here: CommandedNode, drill: Drill, report: DrillReport) -> None:
    until = here.clock.now + REMOVAL_WAIT_S
    while _instance(here, drill) is not None:
        if here.clock.now >= until:
            report["not_checked"].append(f"the removal of {drill.name}, which continues on {here.settings.name}")
            return
        await here.tasks.sleep(POLL_S)


def _public_failure(report: DrillReport, *, has_data: bool) -> str:
    """Return why the drill failed, for keys with the role ``view``. What a check or a load prints may quote data."""
    if report["data_age_s"] is None:
        return f"the {report['source']} could not be read"
    if report["healthy_after_s"] is None:
        return "it did not become healthy" if has_data else "the data could not be restored"
    checks = [f"the check in {row['service']} failed" for row in report["checks"] if row["failure"]]
    return "; ".join(checks or report["failures"])


def _record(here: CommandedNode, original: Deployment, report: DrillReport, failure: str) -> None:
    outcome = f"failed: {failure}" if failure else "passed"
    here.events.tell("drill", f"a drill from a {report['source']} {outcome}", deployment=report["name"])
    # An old snapshot says nothing about whether the application would come back today.
    if held(here, original.id) is original and not report.get("snapshot"):
        number, draft = max((each.number for each in original.state.drills), default=0) + 1, original.document.draft()
        ended_s = int(here.clock.wall_s())
        draft.record_drill(DrillRecord(number, here.node, report["source"], ended_s, len(report["checks"]), failure))
        original.write(draft, here.clock.now)
        here.evaluate(original.id)
