"""Builds the row of a deployment in ``gary ps``. No IO."""

from __future__ import annotations

from typing import TYPE_CHECKING

from gary.core.commands.replies import job_json
from gary.core.commands.replies.shared_resource_json import network, secret
from gary.core.commands.replies.status_json import claim_commands, domain_rows
from gary.core.deployments.documents.state import State
from gary.core.deployments.scheduling.assignment import (
    assignment_of,
    current_assignments,
    is_believed_healthy,
    live_members,
    wanted_slots,
)
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.deployments.status.problems import Naming, is_completed_and_unassigned
from gary.model.identity import Slot
from gary.spec.stops import is_stopped

if TYPE_CHECKING:
    from gary.protocol.replies.status import DocumentSummary


def summary(state: State, view: ClusterView, deployment: str, names: Naming) -> DocumentSummary:
    assert state.effective is not None
    healthy = healthy_slots(state, view)
    exited = job_json.exited(state, (assignment_of(state, view, slot) for slot in healthy))
    claims = claim_commands(state)
    services = [service for service in state.services.values() if service.name not in claims]
    ports = (port for service in services for port in (*service.ports, *service.ingress))
    return {
        "name": state.name,
        "id": deployment,
        "generation": state.number(state.effective),
        "services": len(services),
        "stopped": sum(map(is_stopped, services)),
        "wanted": len(wanted_slots(state, view)),
        "healthy": len(healthy) - len(exited),
        "exited": len(exited),
        "members": sorted(names(node) for node in live_members(state, view)),
        "nodes": sorted({names(each.holder.node) for each in current_assignments(state, view).values() if each.holder}),
        "domains": domain_rows(state),
        "floating_addresses": list(state.address_users),
        "ports": sorted({port.host for port in ports if port.host is not None}),
        **network(state, view, names),
        **secret(state, view),
    }


def healthy_slots(state: State, view: ClusterView) -> list[Slot]:
    return [
        slot
        for slot, assignment in current_assignments(state, view).items()
        if (assignment.holder is not None and is_believed_healthy(assignment.holder, view))
        or is_completed_and_unassigned(state, assignment)
    ]
