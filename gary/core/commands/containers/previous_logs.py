"""Reports the saved output of failed containers: as a summary in ``gary status``, and in ``gary logs --previous``."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from typing import TYPE_CHECKING

from gary.core.commands.command import Command
from gary.core.commands.containers.log_selection import (
    LogSelection,
    resolved_selection,
    selection_of,
)
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.peers import read_items
from gary.core.containers.failure_logs import LINES_MAX, Failure
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.members import MemberRole
from gary.core.deployments.documents.promises import PromiseState
from gary.core.deployments.documents.state import State
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import NodeId, Slot, service_of, slot_order
from gary.protocol import operations as ops

if TYPE_CHECKING:
    from gary.protocol.replies.containers import FailureLogs, LogsItem, LogsReply, MissingLogs, SavedLine
    from gary.protocol.replies.reports import FailureSummary

REPORTED_MAX = 5
"""The maximum number of failures in one node's status report. The most recent ones are included."""


def unresolved(here: CommandedNode, deployment: Deployment) -> list[FailureSummary]:
    """Summarize the container failures on this node that explain an unhealthy replica, a rollback or a failed claim."""
    state = deployment.state
    found = [entry for entry in _saved_failures(here, deployment) if _is_unresolved(state, here.node, *entry)]
    return [_summary(state, *entry) for entry in found[:REPORTED_MAX]]


def _is_unresolved(state: State, node: NodeId, slot: Slot, failure: Failure) -> bool:
    service = service_of(slot)
    if state.effective is None:
        return False
    rollback = state.updates.rolled_back.get(service)
    if rollback is not None and failure.fingerprint == state.versions.fingerprints.get((rollback.origin, service)):
        return True
    refused = (state.address_users.get(each.address, ()) for each in state.holds if each.node == node and each.problem)
    if any(user.address_claim == service for users in refused for user in users):
        return True
    promise = state.promise(node, slot)
    if promise is None or promise.state is PromiseState.WITHDRAWN:
        return False
    is_well = promise.state is PromiseState.HEALTHY and state.versions.is_current(promise)
    is_failing = not is_well and not promise.reason_code.is_by_operator
    return is_failing and failure.fingerprint == state.versions.fingerprints.get((state.effective, service))


def _saved_failures(here: CommandedNode, deployment: Deployment) -> Iterator[tuple[Slot, Failure]]:
    """Yield the deployment's saved container failures, skipping those of a removed deployment with the same name."""
    instances = deployment.state.instances
    return (entry for entry in here.failures.of(deployment.id) if entry[1].generation.partition(".")[0] in instances)


def _summary(state: State, slot: Slot, failure: Failure) -> FailureSummary:
    at_s, reason, output = failure.at_s, failure.reason, failure.check_output
    for generation in (*state.specs, *state.superseded):
        if str(generation) == failure.generation:
            number = state.number(generation)
            return {"slot": slot, "generation": number, "at": at_s, "reason": reason, "check_output": output}
    return {"slot": slot, "at": at_s, "reason": reason, "check_output": output}


async def of_all(here: CommandedNode, command: Command[LogsItem], deployment: Deployment) -> LogsReply:
    """Send one item per failed container, and an ``unavailable`` item for each member that cannot report."""
    if command["follow"]:
        message = "cannot follow previous logs: they no longer change"
        raise CommandError(ErrorCode.BAD_REQUEST, message, "omit -f when using --previous")
    state, selection = deployment.state, resolved_selection(here, command, deployment, may_be_gone=True)

    def pass_on(item: LogsItem) -> None:
        if isinstance(lost := item.get("lost"), int):
            command.send({"lost": lost})
        elif valid := _checked(item):
            command.send(valid)

    async def read(node: NodeId) -> None:
        reason = "the node is not responding"
        if node in here.cluster.alive:
            with suppress(CommandError):
                return await read_items(
                    here, node, ops.LOCAL_PREVIOUS_LOGS, {**selection.arguments(), "deployment": deployment.id}, pass_on
                )
        return command.send({"node_name": here.cluster.display_name(node), "unavailable": reason})

    _send_own(here, command, deployment, selection)
    members = sorted(
        node for node in state.holders if state.members[node].role is MemberRole.MEMBER and node != here.node
    )
    await here.tasks.all_of({node: read(node) for node in members})
    return {}


def _checked(item: object) -> FailureLogs | MissingLogs | None:
    from gary.protocol.reading import read_or_none
    from gary.protocol.replies.containers import FailureLogs, MissingLogs

    return read_or_none(FailureLogs, item) or read_or_none(MissingLogs, item)


async def own(here: CommandedNode, command: Command[LogsItem], deployment: Deployment) -> LogsReply:
    _send_own(here, command, deployment, selection_of(command))
    return {}


def _send_own(here: CommandedNode, command: Command[LogsItem], deployment: Deployment, selection: LogSelection) -> None:
    for slot, failure in sorted(_saved_failures(here, deployment), key=lambda entry: slot_order(entry[0])):
        if selection.includes(slot) and (
            item := _selected(deployment.state, here.settings.name, slot, failure, selection)
        ):
            command.send(item)


def _selected(
    state: State, node_name: str, slot: Slot, failure: Failure, selection: LogSelection
) -> FailureLogs | MissingLogs | None:
    """Return the item for a failure, with the selected lines. Return None if all of it is outside the window.

    The output of a health check counts as written at the time of the failure.
    """
    window, failed_ns = selection.window, int(failure.at_s * 10**9)
    timed = list(zip(failure.lines, failure.times_ns, strict=True))
    if window.is_limited and not all(at_ns for _, at_ns in timed):
        reason = f"the lines of {slot} were saved without their times"
        return {"slot": slot, "unavailable": reason, "node_name": node_name} if window.since_s <= failure.at_s else None
    timed = [(line, at_ns) for line, at_ns in timed if window.includes(at_ns)]
    summary = _summary(state, slot, failure)
    if not window.includes(failed_ns):
        if not timed:
            return None
        summary["check_output"] = ""
    count = LINES_MAX if selection.tail is None else selection.tail
    last = timed[-count:] if count > 0 else []
    lines: list[SavedLine] = [
        {"stream": name, "line": text, **selection.timestamp(at_ns)} for (name, text), at_ns in last
    ]
    return {**summary, **selection.timestamp(failed_ns), "lines": lines, "node_name": node_name}
