"""Builds the report that this node gives to other members about a deployment. No IO."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING

from gary.core.commands.replies import update_json
from gary.core.commands.replies.replica_addresses import port_rows
from gary.core.deployments.containers.restart_backoff import RestartState
from gary.core.deployments.documents.promises import Promise, PromiseState
from gary.core.deployments.documents.state import State
from gary.core.deployments.scheduling.assignment import is_believed_healthy
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.model.identity import Slot
from gary.model.reasons import Reason, ReasonCode
from gary.runtime.base import Container

if TYPE_CHECKING:
    from gary.protocol.replies.reports import ReportedReason, ReportReply


KEPT, NOT_KEPT, UNKNOWN = "kept", "not kept", "unknown"


def assessment(promise: Promise, view: ClusterView) -> str:
    """Return whether this node considers a promise to run a replica ``kept``, ``not kept`` or ``unknown``.

    Each agent judges this from its own ``view``: a promise is kept if its node is alive and the replica is healthy.
    """
    if promise.node not in view.alive:
        return NOT_KEPT
    if promise.state is PromiseState.HEALTHY:
        return KEPT if is_believed_healthy(promise, view) else UNKNOWN
    return NOT_KEPT if promise.state is PromiseState.FAILING else UNKNOWN


def report(
    state: State,
    view: ClusterView,
    containers: Sequence[Container],
    restart_states: Mapping[Slot, RestartState],
    declined: Mapping[Slot, Mapping[str, int]],
    address: str,
    trouble: str,
    sizes: Mapping[str, int] | None = None,
) -> ReportReply:
    """Build this node's status report for a deployment: containers, restarts, assessments and errors.

    ``sizes`` has the known sizes, in bytes, of the deployment's volumes on this host.
    """
    return {
        "containers": [
            {
                "slot": container.labels.slot,
                "id": container.id,
                "state": container.state.value,
                "restarts": restart_states.get(container.labels.slot, RestartState()).restarts,
                "ports": port_rows(container),
            }
            for container in update_json.current_container_first(state, view.node, containers)
        ],
        "restarts": {
            slot: restart_state.restarts for slot, restart_state in restart_states.items() if restart_state.restarts
        },
        "reasons": {
            slot: reported(each.reason) for slot, each in restart_states.items() if each.reason and not _is_past(each)
        },
        "assessments": {
            f"{promise.node}/{promise.slot}": assessment(promise, view)
            for promise in state.promises
            if promise.state is not PromiseState.WITHDRAWN
        },
        "declined": {slot: dict(reasons) for slot, reasons in declined.items()},
        "address": address,
        "trouble": trouble,
        "sizes": dict(sizes or {}),
    }


def reported(reason: Reason) -> ReportedReason:
    return {"text": reason.text, "code": reason.code.value, "exit_code": reason.exit_code}


def _is_past(restart_state: RestartState) -> bool:
    """Whether the last failure was that of a start, and the container runs now."""
    has_ended_a_run = restart_state.reason.code in (ReasonCode.EXITED, ReasonCode.UNHEALTHY)
    return bool(restart_state.running) and not (has_ended_a_run or restart_state.is_timed_out)
