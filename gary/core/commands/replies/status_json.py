"""Builds the part of ``gary status`` that follows from a deployment's document and the members' reports. No IO.

Anything that no member reported is shown as unknown.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from typing import TYPE_CHECKING

from gary import spec as specs
from gary.core.commands.replies import job_json, update_json
from gary.core.commands.replies.address_json import address_rows
from gary.core.commands.replies.shared_resource_json import network
from gary.core.commands.replies.slot_json import limit_unassigned, missing, node_errors, slot_rows
from gary.core.deployments.documents.members import MemberRole
from gary.core.deployments.documents.state import State
from gary.core.deployments.generations.heads import heads
from gary.core.deployments.generations.history_records import MERGE, PIN
from gary.core.deployments.generations.overrides import overrides_of
from gary.core.deployments.generations.register_records import Override
from gary.core.deployments.generations.releases import generations, mixed_versions
from gary.core.deployments.scheduling.assignment import (
    assignments,
    current_assignments,
    is_believed_healthy,
    live_members,
    resilience,
    wanted_slots,
)
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.deployments.status.current_problems import with_last_known_names
from gary.core.deployments.status.problems import Naming, is_completed_and_unassigned
from gary.core.deployments.volumes.data_places import (
    data_names,
    services_with_anonymous_data,
    services_with_databases,
    stored_data,
)
from gary.core.deployments.volumes.home_nodes import home_of
from gary.model.identity import Generation, NodeId, service_of
from gary.spec import Pin
from gary.spec.external import external_files
from gary.spec.stops import is_stopped

if TYPE_CHECKING:
    from gary.protocol.replies.deploy import OverrideRow
    from gary.protocol.replies.reports import ReportReply
    from gary.protocol.replies.status import (
        DataRow,
        DocumentStatus,
        DomainRow,
        FailureRow,
        OccasionalFields,
        PinRow,
        VariantRow,
    )


def status(
    state: State,
    view: ClusterView,
    deployment: str,
    names: Naming,
    reports: Mapping[NodeId, ReportReply],
    *,
    is_brief: bool = False,
) -> DocumentStatus:
    """With ``is_brief``, some unassigned slots are omitted."""
    assert state.effective is not None
    names = with_last_known_names(state, names)
    situation = limit_unassigned(current_assignments(state, view)) if is_brief else assignments(state, view)
    wanted = Counter(map(service_of, wanted_slots(state, view)))
    unlisted = wanted - Counter(map(service_of, situation))
    holders = [assignment.holder for assignment in situation.values() if assignment.holder is not None]
    healthy = Counter(service_of(holder.slot) for holder in holders if is_believed_healthy(holder, view))
    updated = Counter(service_of(holder.slot) for holder in holders if state.versions.is_current(holder))
    done = {slot for slot, assignment in situation.items() if is_completed_and_unassigned(state, assignment)}
    healthy.update(map(service_of, done))
    updated.update(map(service_of, done))
    counted = (
        assignment
        for assignment in situation.values()
        if assignment.holder is None or is_believed_healthy(assignment.holder, view)
    )
    exited = Counter(map(service_of, job_json.exited(state, counted)))
    claims = claim_commands(state)
    containers = Counter(service_of(row["slot"]) for own in reports.values() for row in own.get("containers", ()))
    failures: list[FailureRow] = [
        {**failure, "node_name": names(node)} for node, own in reports.items() for failure in own.get("failures", ())
    ]
    bound = services_with_anonymous_data(state)
    optional: OccasionalFields = {"bound_by_anonymous_volumes": bound} if bound else {}
    if with_databases := services_with_databases(state):
        optional["bound_by_databases"] = with_databases
    if mixed := mixed_versions(state):
        optional["mixed_versions"] = [{"service": name, "generation": state.number(at)} for name, at in mixed.items()]
    if merged := merged_stamps(state):
        optional["merged_stamps"] = merged
    return {
        "name": state.name,
        "id": deployment,
        "generation": state.number(state.effective),
        "stamp": current_stamp(state),
        "services": [
            {
                "name": service.name,
                "wanted": wanted[service.name],
                "healthy": healthy[service.name],
                "exited": exited[service.name],
                "updated": updated[service.name],
                "image": service.image,
                "pin": None if service.pin is None else _pin(service.pin),
                "runtime": service.runtime.value,
                "labels": dict(service.service_labels),
                "stopped": is_stopped(service),
                "is_claim": service.name in claims,
                "containers": containers[service.name],
            }
            for service in state.services.values()
        ],
        "slots": slot_rows(state, view, situation, names, reports),
        "domains": domain_rows(state),
        "failures": sorted(failures, key=lambda failure: -failure["at"]),
        "updates": update_json.updates(state, view),
        "rolled_back_from": next((stamp(rollback.origin) for rollback in state.updates.rolled_back.values()), None),
        "unlisted": dict(unlisted),
        "ingress": [
            {"service": service.name, "port": port.host, "protocol": port.protocol, "entries": bool(service.entries)}
            for service in state.services.values()
            for port in service.ingress
            if port.host is not None
        ],
        "addresses": address_rows(state, view, names),
        "members": [
            {
                "name": names(node),
                "node": node,
                "role": _role(state, node),
                "status": "alive" if node in view.alive else "left" if node in view.left else "down",
                "trouble": "; ".join(node_errors(reports.get(node, {}))),
            }
            for node in sorted(state.holders, key=lambda node: (names(node), node))
        ],
        "operators": sorted(key.hex() for key in state.operators),
        "external_secrets": sorted({file.external for file in external_files(state.spec)}) if state.spec else [],
        "missing": missing(
            {slot: assignment for slot, assignment in situation.items() if slot not in done},
            view,
            names,
            reports,
            state,
        ),
        "data": data(state, names, reports),
        **optional,
        "resilience": {"wanted": resilience(state, view), "have": len(live_members(state, view))},
        **network(state, view, names),
    }


def stamp(generation: Generation) -> str:
    """Return a unique ID for a generation (deploy), since two concurrent deploys can get the same number."""
    return f"{generation.clock}-{generation.author}"  # The instance ID is omitted: it is secret.


def current_stamp(state: State) -> str:
    """Return the stamp of the current update. A pin or a merge does not replace that update, nor does a loser."""
    assert state.effective is not None
    return stamp(next(_updates(state, generations(state)), state.effective))


def merged_stamps(state: State) -> list[str]:
    """Return the stamps of the other updates that are current, because they were concurrent with that one."""
    known = (each for each in generations(state) if each in state.registers and not _only_continues(state, each))
    stamps = [stamp(each) for each in _updates(state, heads(known, state.registers))]
    return [each for each in stamps if each != current_stamp(state)] if stamps[1:] else []


def _updates(state: State, among: Iterable[Generation]) -> Iterator[Generation]:
    return (each for each in among if not _only_continues(state, each) and not overrides_of(state, each))


def _only_continues(state: State, generation: Generation) -> bool:
    return generation in state.history and state.history[generation].cause.action in (PIN, MERGE)


def override_rows(state: State, overrides: Iterable[Override]) -> list[OverrideRow]:
    return [
        {
            "generation": state.number(each.winner),
            "stamp": stamp(each.winner),
            "service": each.key.service,
            "setting": each.key.setting.value,
        }
        for each in overrides
    ]


def claim_commands(state: State) -> set[str]:
    """Return the names of the services that have no replicas because they only claim an address."""
    return {service.address_claim for service in state.services.values() if service.address_claim}


def domain_rows(state: State) -> list[DomainRow]:
    from gary.spec.domains import declared_domains, https_domains

    assert state.spec is not None
    declared = ((domain, service.name) for service in state.services.values() for domain in declared_domains(service))
    return [{"domain": domain, "service": name} for domain, name in sorted({*declared, *https_domains(state.spec)})]


def _pin(pin: Pin) -> PinRow:
    variants: list[VariantRow] = [
        {"platform": each.platform, "id": each.id, "size_bytes": each.size_bytes} for each in pin.variants
    ]
    return {"origin": pin.origin.value, "digest": pin.digest, "variants": variants}


def _role(state: State, node: NodeId) -> str:
    """Return a member's role: ``runner`` if it runs replicas, or ``witness`` if it only stores the document.

    The role is ``invited`` until the node confirms that it has the document.
    """
    if state.members[node].role is MemberRole.INVITED:
        return "invited"
    return "runner" if state.runs_on(node) else "witness"


def data(state: State, names: Naming, reports: Mapping[NodeId, ReportReply]) -> list[DataRow]:
    """Return a status row for each volume or data path of each replica, with its host and its size if known."""
    found: list[DataRow] = []
    for slot in state.current_replicas:
        node = home_of(state, slot)
        service = state.service(slot)
        if not node or service is None:
            continue
        stated = stored_data(state).get(slot)
        sizes = reports.get(node, {}).get("sizes", {})
        for source in data_names(state, slot, specs.sources(service) if stated is None else stated.sources):
            size_bytes = sizes.get(source)
            found.append(
                {"slot": slot, "source": source, "node": node, "node_name": names(node), "size_bytes": size_bytes}
            )
    return found
