"""Describes a deployment's replicas for ``gary status``, and why some are missing. No IO."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from typing import TYPE_CHECKING

from gary import spec as specs
from gary.core.commands.replies import job_json
from gary.core.deployments.documents.promises import Promise, PromiseState
from gary.core.deployments.documents.state import State
from gary.core.deployments.replication.replicated_groups import group_with, replicated_slots
from gary.core.deployments.scheduling.assignment import SlotAssignment
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.deployments.status.problems import (
    Naming,
    is_completed_and_unassigned,
    is_left_over,
    lost_host_advice,
    start_advice,
)
from gary.core.deployments.volumes.data_mounts import uncopied_data
from gary.core.deployments.volumes.data_places import data_nodes, tied_to_data
from gary.core.deployments.volumes.home_nodes import slots_on_same_host
from gary.model.identity import NodeId, Slot, service_of
from gary.model.reasons import ReasonCode, decode_reason, plain
from gary.runtime.base import ContainerState
from gary.spec import Partition
from gary.text.shell_commands import shell_command

if TYPE_CHECKING:
    from gary.protocol.replies.reports import ReportedContainer, ReportReply
    from gary.protocol.replies.status import MissingRow, SlotRow


UNASSIGNED_LISTED_MAX = 20


def limit_unassigned(situation: Mapping[Slot, SlotAssignment]) -> dict[Slot, SlotAssignment]:
    """Return ``situation`` with at most ``UNASSIGNED_LISTED_MAX`` unassigned slots per service, for brief output.

    Slots that are waiting for an unreachable host are always included.
    """
    unassigned: Counter[str] = Counter()
    found = {}
    for slot, assignment in situation.items():
        if assignment.holder is None and not assignment.held:
            unassigned[service_of(slot)] += 1
            if unassigned[service_of(slot)] > UNASSIGNED_LISTED_MAX:
                continue
        found[slot] = assignment
    return found


def slot_rows(
    state: State,
    view: ClusterView,
    situation: Mapping[Slot, SlotAssignment],
    names: Naming,
    reports: Mapping[NodeId, ReportReply],
) -> list[SlotRow]:
    """Return a row for each slot of ``situation``, and then one for each surplus replica on a live node."""
    to_complete = job_json.names(state)
    rows: list[SlotRow] = [
        {**_slot_row(state, slot, assignment, names, reports), **job_json.progress(state, assignment, to_complete)}
        for slot, assignment in situation.items()
    ]
    return rows + [
        _promise_row(state, promise, names, reports)
        for promise in state.promises
        if promise.node in view.alive
        and promise.state is not PromiseState.WITHDRAWN
        and (promise.slot not in situation or situation[promise.slot].holder != promise)
        and not _has_stopped_unrecorded(state, view, promise, reports)
    ]


def _slot_row(
    state: State, slot: Slot, assignment: SlotAssignment, names: Naming, reports: Mapping[NodeId, ReportReply]
) -> SlotRow:
    holder = assignment.holder
    if holder is not None:
        return _promise_row(state, holder, names, reports)
    # A node that is down keeps its promise, even if the slot has run elsewhere since.
    claims = {each.node: each.claim for each in state.by_slot.get(slot, ()) if each.once_healthy}
    lost = assignment.lost if not claims or max(claims, key=claims.__getitem__) in assignment.lost else ()
    is_completed = is_completed_and_unassigned(state, assignment)
    return {
        "slot": slot,
        "service": service_of(slot),
        "state": "held" if assignment.held else "unkept",
        "node": None,
        "node_name": None,
        "generation": None,
        "current": is_completed,
        "reason": f"last ran on {', '.join(map(names, lost))}" if lost else "",
        "reason_code": (ReasonCode.OTHER if lost else ReasonCode.NONE).value,
        "restarts": 0,
        "awaits_failover": bool(assignment.lost) and not (is_completed or assignment.held or refusals(slot, reports)),
        "container": None,
        "ports": [],
    }


def _promise_row(state: State, promise: Promise, names: Naming, reports: Mapping[NodeId, ReportReply]) -> SlotRow:
    container = reported_container(promise.slot, promise.node, reports)
    node_report = reports.get(promise.node, {})
    reason = promise.reason or decode_reason(node_report.get("reasons", {}).get(promise.slot, {}))
    reason = plain(node_report.get("restoring", {}).get(promise.slot, "")) or reason
    restarts = node_report.get("restarts", {}).get(promise.slot, 0)
    is_repeated = promise.state is PromiseState.FAILING or (restarts > 1 and not promise.is_restarting)
    keeps_exiting = reason.exit_code == 0 and is_repeated
    shown, text = PromiseState.STARTING if promise.is_slow_to_start else promise.state, reason.text
    if shown is PromiseState.HEALTHY and reason.code in (ReasonCode.EXITED, ReasonCode.UNHEALTHY):
        text = f"restarted after {text}"
    errors = (error for error in node_errors(node_report, state.versions.promised(promise)) if error not in text)
    reasons = (text, job_json.hint(state, promise) if keeps_exiting else "", *errors)
    return {
        "slot": promise.slot,
        "service": service_of(promise.slot),
        "state": shown.value,
        "node": promise.node,
        "node_name": names(promise.node),
        "generation": state.number(promise.generation),
        "current": state.versions.is_current(promise),
        "reason": "; ".join(reason for reason in reasons if reason),
        "reason_code": reason.code.value,
        "restarts": restarts,
        "paused": promise.reason_code is ReasonCode.PAUSED,
        "container": container["id"] if container else None,
        "ports": container["ports"] if container else [],
    }


def node_errors(report: ReportReply, service: specs.Service | None = None) -> list[str]:
    """Return the errors in a node's report, or those that affect ``service``. A plain process does not need Docker."""
    is_process = service is not None and service.runtime is specs.RuntimeName.PROCESS
    down = (name for name in report.get("engines_down", ()) if not (is_process and name == specs.RuntimeName.DOCKER))
    return [*filter(None, [report.get("trouble", "")]), *(f"the {name} engine is not responding" for name in down)]


def reported_container(slot: Slot, node: NodeId, reports: Mapping[NodeId, ReportReply]) -> ReportedContainer | None:
    """Return the container of ``slot`` from the report of ``node``, preferring a running one to an exited one."""
    entries = [c for c in reports.get(node, {}).get("containers", ()) if c["slot"] == slot]
    running = [entry for entry in entries if entry["state"] == ContainerState.RUNNING.value]
    return next(iter(running or entries), None)


def _has_stopped_unrecorded(
    state: State, view: ClusterView, promise: Promise, reports: Mapping[NodeId, ReportReply]
) -> bool:
    """Whether a node that cannot write has stopped a surplus replica, which its promise still calls healthy."""
    container = reported_container(promise.slot, promise.node, reports)
    is_running = container is not None and container["state"] == ContainerState.RUNNING.value
    return not is_running and is_left_over(state, view, promise)


def missing(
    situation: Mapping[Slot, SlotAssignment],
    view: ClusterView,
    names: Naming,
    reports: Mapping[NodeId, ReportReply],
    state: State,
) -> list[MissingRow]:
    """Return a status row for each unassigned, failing or misplaced replica, with the reasons why nodes declined it."""
    found: list[MissingRow] = []
    replicated = replicated_slots(state)
    for slot, assignment in situation.items():
        holder = assignment.holder
        is_apart = assignment.replaceable and bool(assignment.places and slots_on_same_host(state, slot))
        if (
            holder is not None
            and not is_apart
            and (holder.state is not PromiseState.FAILING or holder.is_slow_to_start)
        ):
            continue
        declined, where = refusals(slot, reports), ", ".join(map(names, sorted(assignment.places)))
        if holder is not None and is_apart:
            detail = f"it runs on {names(holder.node)}, but the replicas that it is tied to are on {where}"
        elif assignment.holder is not None and assignment.holder.reason_code is ReasonCode.PAUSED:
            detail = f"the container gets no traffic until you run 'docker unpause' on {names(assignment.holder.node)}"
        elif assignment.holder is not None and assignment.holder.reason_code is ReasonCode.STOPPED_BY_HAND:
            detail = f"{assignment.holder.reason}; {start_advice(state, slot)}"
        elif assignment.holder is not None:
            detail = assignment.holder.reason.text or "the replica is failing"
            if (
                assignment.places
                and data_nodes(state, (slot,))
                and not assignment.holder.has_failed_to_start
                and slot not in replicated
                and service_of(slot) not in job_json.names(state)  # Another host would not help a failed migration.
                and assignment.holder.reason_code is not ReasonCode.DATA_MISSING
            ):
                detail += _advice_with_data(state, assignment.holder)
        elif assignment.held and slot in replicated:
            detail = f"waiting for {where}, which has the replica's data"
            if (group := group_with(state, slot)) and group.mode is not Partition.HOLD:
                detail += ", or for a failover to a copy"
            if uncopied := uncopied_data(map(state.service, (slot, *slots_on_same_host(state, slot)))):
                detail += f"; {uncopied}, so it may be EMPTY on another host"
        elif assignment.held and (others := tied_to_data(state, slot)):
            detail = f"waiting for {where}, because it must run with {', '.join(others)}"
        elif assignment.held:
            advice = lost_host_advice(state, view, slot, names)
            detail = (
                f"waiting for {where}, which has the replica's data; only if that host is permanently lost: {advice}"
            )
        elif declined:
            detail = "no node can run the replica"
        else:
            detail = "looking for a node to run the replica"
        found.append({"slot": slot, "asked": sum(declined.values()), "declined": declined, "detail": detail})
    return found


def _advice_with_data(state: State, failing: Promise) -> str:
    slot = failing.slot
    if state.exits.status_of(failing) is None:
        return f"; the replica stays with its data: 'gary release' would start {slot} EMPTY on another host"
    return shell_command("; to start it again with its data, run: gary restart {}/{}", state.name, service_of(slot))


def refusals(slot: Slot, reports: Mapping[NodeId, ReportReply]) -> dict[str, int]:
    """Return how many nodes declined to run the replica ``slot``, grouped by reason.

    Two members may have different reasons for one node, so only the most complete report is used.
    """
    counts = (dict(member.get("declined", {}).get(slot, {})) for member in reports.values())
    return max(counts, key=lambda declined: sum(declined.values()), default={})
