"""Builds the reply of ``gary promises``. No IO."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING

from gary.core.commands.status.report_json import UNKNOWN
from gary.core.deployments.documents.promises import PromiseState
from gary.core.deployments.documents.state import State
from gary.core.deployments.status.problems import Naming
from gary.model.identity import NodeId

if TYPE_CHECKING:
    from gary.protocol.replies.reports import ReportReply
    from gary.protocol.replies.status import PromisesReply


def promises(
    state: State, names: Naming, reports: Mapping[NodeId, ReportReply], members: Sequence[NodeId]
) -> PromisesReply:
    """Build the output of ``gary promises``: each node's promise to run a replica, and how each member assesses it.

    The assessment is ``unknown`` for a member that did not respond.
    """
    return {
        "promises": [
            {
                "slot": promise.slot,
                "node": promise.node,
                "node_name": names(promise.node),
                "state": promise.state.value,
                "generation": state.number(promise.generation),
                "claim": str(promise.claim.lamport),
                "reason": promise.reason.text,
                "reason_code": promise.reason_code.value,
                "assessments": {
                    names(member): reports.get(member, {})
                    .get("assessments", {})
                    .get(f"{promise.node}/{promise.slot}", UNKNOWN)
                    for member in members
                },
            }
            for promise in state.promises
            if promise.state is not PromiseState.WITHDRAWN
        ]
    }
