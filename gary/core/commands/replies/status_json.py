"""Builds the JSON output of ``gary ps``, ``status``, ``promises`` and ``endpoints``. No IO.

The inputs are the deployment's state, a view of the cluster, and a status report from each live member. A report lists
the member's containers, its assessment of every promise, and why nodes declined slots. Anything that no member reported
is shown as unknown.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import asdict, replace
from typing import Any

from gary import spec as specs
from gary.core.commands.command import Json
from gary.core.commands.replies import job_json, update_json
from gary.core.commands.replies.address_json import address_rows
from gary.core.commands.replies.replica_addresses import REPLICA
from gary.core.deployments.containers.restart_backoff import RestartState
from gary.core.deployments.documents.state import MemberRole, Promise, PromiseState, State
from gary.core.deployments.jobs.scheduled_runs import is_update_after_run
from gary.core.deployments.networks.address_claims import is_internal
from gary.core.deployments.networks.addresses import SharedEndpoint
from gary.core.deployments.networks.network_services import attached_applications
from gary.core.deployments.networks.traffic_targets import host_rank, reachable
from gary.core.deployments.replication.replicated_groups import group_with, replicated_slots
from gary.core.deployments.scheduling.assignment import (
    SlotAssignment,
    assignments,
    current_assignments,
    current_slots,
    is_believed_healthy,
    live_members,
    live_promises,
    resilience,
    wanted_slots,
)
from gary.core.deployments.scheduling.assignment import assignment_of as keeping_of
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.deployments.status.problems import (
    Naming,
    is_completed_and_unassigned,
    is_left_over,
    start_advice,
)
from gary.core.deployments.volumes.data_mounts import uncopied_data
from gary.core.deployments.volumes.data_places import all_copies, data_names, services_with_anonymous_data, stored_data
from gary.core.deployments.volumes.home_nodes import home_of, slots_on_same_host
from gary.model import frozen_text
from gary.model.identity import Generation, NodeId, Slot, service_of
from gary.model.reasons import ReasonCode, code_of, exit_code_of
from gary.runtime.base import Container, ContainerState
from gary.spec import DEFAULT_NETWORK, Partition, Pin, caches
from gary.spec.external import PREFIX, external_files
from gary.spec.stops import as_started, is_stopped, shown_labels

KEPT, NOT_KEPT, UNKNOWN = "kept", "not kept", "unknown"
UNASSIGNED_LISTED_MAX = 20


def stamp(generation: Generation) -> str:
    """Return a unique ID for a generation (deploy), since two concurrent deploys can get the same number."""
    return f"{generation.clock}-{generation.author}"  # The instance ID is omitted: it is secret.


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
) -> Json:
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
                "ports": [asdict(port) for port in container.ports],
            }
            for container in update_json.current_container_first(state, view.node, containers)
        ],
        "restarts": {
            slot: restart_state.restarts for slot, restart_state in restart_states.items() if restart_state.restarts
        },
        "reasons": {
            slot: restart_state.reason for slot, restart_state in restart_states.items() if restart_state.reason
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


FAILURE: Json = {"slot": str, "generation": int, "at": float, "reason": str, "check_output": str}
_REPORT: Json = {
    "failures": [FAILURE],
    "containers": [
        {
            "slot": str,
            "id": str,
            "state": str,
            "ports": [{"container_port": int, "protocol": str, "host_ip": str, "host_port": int}],
        }
    ],
    "restarts": {...: int},
    "reasons": {...: str},
    "restoring": {...: str},
    "assessments": {...: str},
    "declined": {...: {...: int}},
    "address": str,
    "trouble": str,
    "one_offs": [str],
    "replicas": [REPLICA],
    "sizes": {...: int},
    "content": {...: {"held": bool, "stored_bytes": int, "reason": str, "engine_id": str}},
}
"""The schema of a status report: the fields that are read, with their types. ``...`` matches any key."""


def validate_report(report: object, fields: Json = _REPORT) -> Json:
    """Validate a report from another node against ``fields``. Return the known fields, or ``{}`` if it is malformed."""
    try:
        return dict(_validate(report, fields))
    except TypeError:
        return {}


def _validate(data: Any, schema: Any) -> Any:
    """Return the part of ``data`` that ``schema`` describes. Raises ``TypeError`` if a field has the wrong type."""
    if isinstance(schema, list):
        return [_validate(part, schema[0]) for part in _validate(data, list)]
    if isinstance(schema, dict):
        entries = _validate(data, dict)
        if ... in schema:
            return {_validate(key, str): _validate(value, schema[...]) for key, value in entries.items()}
        return {key: _validate(entries[key], part) for key, part in schema.items() if key in entries}
    if not isinstance(data, schema):
        raise TypeError("unexpected type in a status report")
    return data


def is_converged(state: State, view: ClusterView) -> bool:
    """Whether the deployment has converged. The API calls it ``whole`` if it also has no problems.

    Every desired replica runs exactly once, is healthy and is up to date. There are no extra replicas, all jobs and
    updates have completed, and enough members store the document. The run of a scheduled job is not waited for, even
    if its update is.
    """
    wanted, to_complete = dict.fromkeys(wanted_slots(state, view)), job_json.names(state)
    for slot in wanted:
        live = [each for each in live_promises(state, view, slot) if not is_left_over(state, view, each)]
        if not live and is_completed_and_unassigned(state, keeping_of(state, view, slot)):
            continue
        if (
            len(live) != 1
            or not is_believed_healthy(live[0], view)
            or not (state.is_current(live[0]) or is_update_after_run(state, live[0]))
            or live[0].yielding
            or live[0].reason_code is ReasonCode.STARTED
            or (service_of(slot) in to_complete and not job_json.has_completed(state, live[0]))
        ):
            return False
    surplus = any(
        p.node in view.alive and p.slot not in wanted and not is_left_over(state, view, p)
        for p in state.promises
        if p.state is not PromiseState.WITHDRAWN
    )
    return (
        not surplus
        and not update_json.services_being_updated(state, view)
        and len(live_members(state, view)) >= resilience(state, view)
    )


def healthy_slots(state: State, view: ClusterView) -> list[Slot]:
    return [
        slot
        for slot, assignment in current_assignments(state, view).items()
        if (assignment.holder is not None and is_believed_healthy(assignment.holder, view))
        or is_completed_and_unassigned(state, assignment)
    ]


def attached_containers(state: State, view: ClusterView) -> list[SharedEndpoint]:
    """Return the containers attached to a shared network, except those on hosts that are down or have left."""
    present = {*view.alive, *view.awaited}
    return [endpoint for endpoint in state.guests if endpoint.node in present and not state.is_gone(endpoint.node)]


def network(state: State, view: ClusterView, names: Naming) -> Json:
    """Return the ``network`` status field of a shared network, or an empty dict for any other deployment."""
    if not state.is_network:
        return {}
    addresses, applications = state.allocation.addresses(DEFAULT_NETWORK), attached_applications(state)
    containers = [
        {
            "application": applications.get(guest.application_id),
            "service": guest.service,
            "address": addresses.get((guest.node, guest.slot), ""),
            "node": guest.node,
            "node_name": names(guest.node),
            "healthy": guest.is_healthy,
        }
        for guest in attached_containers(state, view)
    ]
    return {"network": {"internal": is_internal(state, DEFAULT_NETWORK), "containers": containers}}


def users(state: State, view: ClusterView) -> list[Json]:
    """Return the applications that use an external secret. ``current`` is true if one has the latest value."""
    guests = attached_containers(state, view)
    behind = {guest.service for guest in guests if not guest.is_healthy and guest.node in view.alive}
    return [{"id": id, "current": id not in behind} for id in sorted({guest.service for guest in guests})]


def secret(state: State, view: ClusterView) -> Json:
    """Return the ``secret`` status field of an external secret, or an empty dict for any other deployment."""
    if state.value is None:
        return {}
    return {"secret": {"name": state.name.removeprefix(PREFIX), "users": users(state, view)}}


def _claim_commands(state: State) -> set[str]:
    """Return the names of the services that have no replicas because they only claim an address."""
    return {service.address_claim for service in state.services.values() if service.address_claim}


def _domains(state: State) -> list[Json]:
    from gary.spec.domains import declared_domains, https_domains

    assert state.spec is not None
    declared = ((domain, service.name) for service in state.services.values() for domain in declared_domains(service))
    return [{"domain": domain, "service": name} for domain, name in sorted({*declared, *https_domains(state.spec)})]


def summary(state: State, view: ClusterView, deployment: str, names: Naming) -> Json:
    """Build one row of ``gary ps``. A completed job counts as ``healthy``, other completed services as ``exited``."""
    assert state.effective is not None
    healthy = healthy_slots(state, view)
    exited = job_json.exited(state, (keeping_of(state, view, slot) for slot in healthy))
    claims = _claim_commands(state)
    services = [service for service in state.services.values() if service.name not in claims]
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
        "domains": _domains(state),
        "floating_addresses": list(state.address_users),
        "ports": sorted({port.host for service in services for port in (*service.fixed_ports, *service.ingress)}),
        **network(state, view, names),
        **secret(state, view),
    }


def status(
    state: State,
    view: ClusterView,
    deployment: str,
    names: Naming,
    reports: Mapping[NodeId, Json],
    *,
    is_brief: bool = False,
) -> Json:
    """Build the output of ``gary status``: services, slots with their containers, members, and missing replicas.

    With ``is_brief``, some unassigned slots are omitted, and ``unlisted`` counts them per service.
    """
    assert state.effective is not None
    names = with_last_known_names(state, names)
    situation = limit_unassigned(current_assignments(state, view)) if is_brief else assignments(state, view)
    wanted = Counter(map(service_of, wanted_slots(state, view)))
    unlisted = wanted - Counter(map(service_of, situation))
    holders = [assignment.holder for assignment in situation.values() if assignment.holder is not None]
    healthy = Counter(service_of(holder.slot) for holder in holders if is_believed_healthy(holder, view))
    updated = Counter(service_of(holder.slot) for holder in holders if state.is_current(holder))
    done = {slot for slot, assignment in situation.items() if is_completed_and_unassigned(state, assignment)}
    healthy.update(map(service_of, done))
    updated.update(map(service_of, done))
    counted = (
        assignment
        for assignment in situation.values()
        if assignment.holder is None or is_believed_healthy(assignment.holder, view)
    )
    exited = Counter(map(service_of, job_json.exited(state, counted)))
    to_complete, claims = job_json.names(state), _claim_commands(state)
    containers = Counter(
        service_of(row.get("slot", "")) for own in reports.values() for row in own.get("containers", ())
    )
    slots = [
        {**_slot_row(state, slot, assignment, names, reports), **job_json.progress(state, assignment, to_complete)}
        for slot, assignment in situation.items()
    ]
    slots += [
        _promise_row(state, promise, names, reports)
        for promise in state.promises
        if promise.node in view.alive
        and promise.state is not PromiseState.WITHDRAWN
        and (promise.slot not in situation or situation[promise.slot].holder != promise)
        and not _has_stopped_unrecorded(state, view, promise, reports)
    ]
    return {
        "name": state.name,
        "id": deployment,
        "generation": state.number(state.effective),
        "stamp": stamp(state.effective),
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
                "labels": dict(each for each in shown_labels(as_started(service)) if each != caches.LABEL),
                "stopped": is_stopped(service),
                "is_claim": service.name in claims,
                "containers": containers[service.name],
            }
            for service in state.services.values()
        ],
        "slots": slots,
        "domains": _domains(state),
        "failures": sorted(
            (
                {**failure, "node_name": names(node)}
                for node, member_report in reports.items()
                for failure in member_report.get("failures", ())
            ),
            key=lambda failure: -failure.get("at", 0.0),
        ),
        "updates": update_json.updates(state, view),
        "rolled_back_from": next((stamp(rollback.origin) for rollback in state.rolled_back.values()), None),
        "unlisted": dict(unlisted),
        "ingress": [
            {"service": service.name, "port": port.host, "protocol": port.protocol, "entries": bool(service.entries)}
            for service in state.services.values()
            for port in service.ingress
        ],
        "addresses": address_rows(state, view, names),
        "members": [
            {
                "name": names(node),
                "node": node,
                "role": _role(state, node),
                "status": "alive" if node in view.alive else "left" if node in view.left else "down",
                "trouble": reports.get(node, {}).get("trouble", ""),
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
        **({"bound_by_anonymous_volumes": bound} if (bound := services_with_anonymous_data(state)) else {}),
        "cannot_read": sorted(map(names, view.behind)),
        "resilience": {"wanted": resilience(state, view), "have": len(live_members(state, view))},
        **network(state, view, names),
    }


def _pin(pin: Pin) -> Json:
    variants = [asdict(variant) for variant in pin.variants]
    return {"origin": pin.origin.value, "digest": pin.digest, "variants": variants}


def _role(state: State, node: NodeId) -> str:
    """Return a member's role: ``runner`` if it runs replicas, or ``witness`` if it only stores the document.

    The role is ``invited`` until the node confirms that it has the document.
    """
    if state.members[node].role is MemberRole.INVITED:
        return "invited"
    return "runner" if state.runs_on(node) else "witness"


def with_last_known_names(state: State, names: Naming) -> Naming:
    """Wrap the node name lookup ``names`` to fall back to the last known name of a lost host that has data."""
    hosts = {home.node: home.host for home in all_copies(state)}

    def name(node: NodeId) -> str:
        known = names(node)
        return hosts.get(node, known) if node.startswith(known) else known

    return name


def missing(
    situation: Mapping[Slot, SlotAssignment],
    view: ClusterView,
    names: Naming,
    reports: Mapping[NodeId, Json],
    state: State,
) -> list[Json]:
    """Return a status row for each unassigned or failing replica, with the reasons why nodes declined it."""
    found: list[Json] = []
    replicated = replicated_slots(state)
    for slot, assignment in situation.items():
        holder = assignment.holder
        if holder is not None and (holder.state is not PromiseState.FAILING or holder.is_slow_to_start):
            continue
        declined = refusals(slot, reports)
        if assignment.holder is not None and assignment.holder.reason_code is ReasonCode.PAUSED:
            detail = f"the container gets no traffic until you run 'docker unpause' on {names(assignment.holder.node)}"
        elif assignment.holder is not None and assignment.holder.reason_code is ReasonCode.STOPPED_BY_HAND:
            detail = f"{assignment.holder.reason}; {start_advice(state, slot)}"
        elif assignment.holder is not None:
            detail = assignment.holder.reason or "the replica is failing"
            if (
                assignment.places
                and slot not in replicated
                and service_of(slot) not in job_json.names(state)  # Another host would not help a failed migration.
                and assignment.holder.reason_code is not ReasonCode.DATA_MISSING
            ):
                detail += f"; the replica stays with its data: 'gary release' would start {slot} EMPTY on another host"
        elif assignment.held and slot in replicated:
            where = ", ".join(map(names, sorted(assignment.places)))
            detail = f"waiting for {where}, which has the replica's data"
            if (group := group_with(state, slot)) and group.mode is not Partition.HOLD:
                detail += ", or for a failover to a copy"
            if uncopied := uncopied_data(map(state.service, (slot, *slots_on_same_host(state, slot)))):
                detail += f"; {uncopied}, so it may be EMPTY on another host"
        elif assignment.held:
            where = ", ".join(map(names, sorted(assignment.places)))
            detail = (
                f"waiting for {where}, which has the replica's data; only if that host is permanently lost: 'gary "
                f"release' starts {slot} EMPTY on another host"
            )
        elif declined:
            detail = "no node can run the replica"
        else:
            detail = "looking for a node to run the replica"
        found.append({"slot": slot, "asked": sum(declined.values()), "declined": declined, "detail": detail})
    return found


def data(state: State, names: Naming, reports: Mapping[NodeId, Json]) -> list[Json]:
    """Return a status row for each volume or data path of each replica, with its host and its size if known."""
    found: list[Json] = []
    for slot in state.current_replicas:
        node = home_of(state, slot)
        service = state.service(slot)
        if not node or service is None:
            continue
        stated = stored_data(state).get(slot)
        sizes = reports.get(node, {}).get("sizes", {})
        for source in data_names(state, slot, specs.sources(service) if stated is None else stated.sources):
            place = {"node": node, "node_name": names(node), "size_bytes": sizes.get(source)}
            found.append({"slot": slot, "source": source, **place})
    return found


def refusals(slot: Slot, reports: Mapping[NodeId, Json]) -> dict[str, int]:
    """Return how many nodes declined to run the replica ``slot``, grouped by reason.

    Two members may have different reasons for one node, so only the most complete report is used.
    """
    counts = (dict(member.get("declined", {}).get(slot, {})) for member in reports.values())
    return max(counts, key=lambda declined: sum(declined.values()), default={})


def _reported_container(slot: Slot, node: NodeId, reports: Mapping[NodeId, Json]) -> Json:
    """Return the container of ``slot`` from the report of ``node``, preferring a running one to an exited one."""
    entries = [c for c in reports.get(node, {}).get("containers", ()) if c.get("slot") == slot]
    running = [entry for entry in entries if entry.get("state") == ContainerState.RUNNING.value]
    return dict((running or entries or [{}])[0])


def _has_stopped_unrecorded(state: State, view: ClusterView, promise: Promise, reports: Mapping[NodeId, Json]) -> bool:
    """Whether a node that cannot write has stopped a surplus replica, which its promise still calls healthy."""
    is_running = _reported_container(promise.slot, promise.node, reports).get("state") == ContainerState.RUNNING.value
    return not is_running and is_left_over(state, view, promise)


def _slot_row(
    state: State, slot: Slot, assignment: SlotAssignment, names: Naming, reports: Mapping[NodeId, Json]
) -> Json:
    holder = assignment.holder
    if holder is not None:
        return _promise_row(state, holder, names, reports)
    # A node that is down keeps its promise, even if the slot has run elsewhere since.
    claims = {each.node: each.claim for each in state.by_slot.get(slot, ()) if each.once_healthy}
    lost = assignment.lost if not claims or max(claims, key=claims.__getitem__) in assignment.lost else ()
    return {
        "slot": slot,
        "service": service_of(slot),
        "state": "held" if assignment.held else "unkept",
        "node": None,
        "node_name": None,
        "generation": None,
        "current": is_completed_and_unassigned(state, assignment),
        "reason": f"last ran on {', '.join(map(names, lost))}" if lost else "",
        "reason_code": (ReasonCode.OTHER if lost else ReasonCode.NONE).value,
        "restarts": 0,
        "container": None,
        "ports": [],
    }


def _node_errors(state: State, promise: Promise, report: Json) -> list[str]:
    """Return the node's reported errors that affect this replica. A Docker outage does not affect a plain process."""
    service = state.promised(promise)
    is_process = service is not None and service.runtime is specs.RuntimeName.PROCESS
    return [
        error
        for error in report.get("trouble", "").split("; ")
        if not (is_process and error == engine_down_message("docker"))
    ]


def engine_down_message(runtime: str) -> str:
    return frozen_text.ENGINE_DOWN.format(runtime=runtime)


def _promise_row(state: State, promise: Promise, names: Naming, reports: Mapping[NodeId, Json]) -> Json:
    container = _reported_container(promise.slot, promise.node, reports)
    node_report = reports.get(promise.node, {})
    reason = promise.reason or node_report.get("reasons", {}).get(promise.slot, "")
    reason = node_report.get("restoring", {}).get(promise.slot) or reason
    restarts = node_report.get("restarts", {}).get(promise.slot, 0)
    keeps_exiting = exit_code_of(reason) == 0 and (restarts > 1 or promise.state is PromiseState.FAILING)
    errors = (error for error in _node_errors(state, promise, node_report) if error not in reason)
    reasons = (reason, job_json.hint(state, promise) if keeps_exiting else "", *errors)
    return {
        "slot": promise.slot,
        "service": service_of(promise.slot),
        "state": (PromiseState.STARTING if promise.reason_code is ReasonCode.STARTED else promise.state).value,
        "node": promise.node,
        "node_name": names(promise.node),
        "generation": state.number(promise.generation),
        "current": state.is_current(promise),
        "reason": "; ".join(reason for reason in reasons if reason),
        "reason_code": code_of(reason).value,
        "restarts": restarts,
        "paused": promise.reason_code is ReasonCode.PAUSED,
        "container": container.get("id"),
        "ports": container.get("ports", []),
    }


def promises(state: State, names: Naming, reports: Mapping[NodeId, Json], members: Sequence[NodeId]) -> Json:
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
                "reason": promise.reason,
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


def _traffic_targets(state: State, view: ClusterView) -> list[Promise]:
    """Return each service's healthy replicas on the best hosts, as load balancing chooses them."""
    live = replace(view, awaited=frozenset())  # Only a running agent reports ports.
    chosen = filter(None, (reachable(state, live, slot) for slot in current_slots(state, view)))
    ranked = [(host_rank(view, each.node), each) for each in chosen if is_believed_healthy(each, view)]
    best = {service_of(each.slot): rank for rank, each in sorted(ranked, key=lambda pair: -pair[0])}
    return [each for rank, each in ranked if rank == best[service_of(each.slot)]]


def endpoints(state: State, view: ClusterView, names: Naming, reports: Mapping[NodeId, Json]) -> Json:
    """Build the output of ``gary endpoints``: the addresses and published ports of the replicas that get traffic."""
    found: list[Json] = []
    for holder in _traffic_targets(state, view):
        slot, address = holder.slot, str(reports.get(holder.node, {}).get("address", ""))
        for port in _reported_container(slot, holder.node, reports).get("ports", []):
            host_ip = port.get("host_ip", "")
            found.append(
                {
                    "service": service_of(slot),
                    "slot": slot,
                    "node": holder.node,
                    "node_name": names(holder.node),
                    "address": host_ip if host_ip not in ("", "0.0.0.0", "::") else address,
                    "port": port.get("host_port"),
                    "container_port": port.get("container_port"),
                    "protocol": port.get("protocol"),
                }
            )
    return {"endpoints": found, "addresses": address_rows(state, view, names)}
