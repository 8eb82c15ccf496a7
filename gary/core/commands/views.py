"""What people see of a deployment. Pure: built from the document's state, a view of the cluster and members' reports.

Each live member is asked for a report: its containers, its assessment of every promise, and why nodes have declined
slots. What nobody has reported is shown as unknown.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from gary import frozen_text
from gary import spec as specs
from gary.core.commands import jobs, updates
from gary.core.commands.command import Json
from gary.core.deployments.address_claims import is_internal
from gary.core.deployments.addresses import SharedEndpoint
from gary.core.deployments.assignment import (
    SlotAssignment,
    assignments,
    current_assignments,
    is_believed_healthy,
    live_members,
    live_promises,
    resilience,
    wanted_slots,
)
from gary.core.deployments.assignment import keeping as keeping_of
from gary.core.deployments.cluster_view import ClusterView
from gary.core.deployments.home_nodes import home_of
from gary.core.deployments.network_services import guest_applications
from gary.core.deployments.restart_backoff import RestartState
from gary.core.deployments.state import Promise, PromiseState, Role, State
from gary.identity import Generation, NodeId, Slot, service_of
from gary.reasons import ReasonCode, code_of, exit_code_of
from gary.runtime.base import Container, ContainerState
from gary.spec import DEFAULT_NETWORK, Pin
from gary.spec.external import PREFIX

Naming = Callable[[NodeId], str]
KEPT, NOT_KEPT, UNKNOWN = "kept", "not kept", "unknown"
UNKEPT_LISTED_MAX = 20


def stamp(generation: Generation) -> str:
    """Tells generations apart whose deployers, unknown to each other, gave them the same number."""
    return f"{generation.clock}-{generation.author}"  # Without the instance, which is a secret.


def briefly(situation: Mapping[Slot, SlotAssignment]) -> dict[Slot, SlotAssignment]:
    """``situation`` with only the first few of each service's slots that nobody keeps and that wait for no host."""
    unkept: Counter[str] = Counter()
    found = {}
    for slot, keeping in situation.items():
        if keeping.holder is None and not keeping.held:
            unkept[service_of(slot)] += 1
            if unkept[service_of(slot)] > UNKEPT_LISTED_MAX:
                continue
        found[slot] = keeping
    return found


def assessment(promise: Promise, view: ClusterView) -> str:
    """Whether the node with this ``view`` finds a promise kept (Promise Theory: each agent assesses for itself)."""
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
    waiting: Json | None = None,
    sizes: Mapping[str, int] | None = None,
) -> Json:
    """This member's own report.

    ``waiting``: a spec that was deployed here, and the members that cannot read it yet. ``sizes``: how many bytes are
    in each volume of the deployment on this host, as far as that is known.
    """
    return {
        **({"waiting": waiting} if waiting else {}),
        "containers": [
            {
                "slot": container.labels.slot,
                "id": container.id,
                "state": container.state.value,
                "restarts": restart_states.get(container.labels.slot, RestartState()).restarts,
                "ports": [
                    {
                        "container_port": port.container_port,
                        "protocol": port.protocol,
                        "host_ip": port.host_ip,
                        "host_port": port.host_port,
                    }
                    for port in container.ports
                ],
            }
            for container in updates.promised_first(state, view.node, containers)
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
    "waiting": {"nodes": [str], "needs": [str]},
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
    "assessments": {...: str},
    "declined": {...: {...: int}},
    "address": str,
    "trouble": str,
    "sizes": {...: int},
    "content": {...: {"held": bool, "stored_bytes": int, "reason": str, "engine_id": str}},
}
"""The fields of a report that are read, with their types. ``...`` stands for any key."""


def reported(said: object, fields: Json = _REPORT) -> Json:
    """The known ``fields`` of what another member has sent; empty if it is malformed."""
    try:
        return dict(_known(said, fields))
    except TypeError:
        return {}


def _known(said: Any, kind: Any) -> Any:
    """The part of ``said`` that ``kind`` describes. Raises ``TypeError`` if a value is of another type."""
    if isinstance(kind, list):
        return [_known(one, kind[0]) for one in _known(said, list)]
    if isinstance(kind, dict):
        entries = _known(said, dict)
        if ... in kind:
            return {_known(key, str): _known(value, kind[...]) for key, value in entries.items()}
        return {key: _known(entries[key], one) for key, one in kind.items() if key in entries}
    if not isinstance(said, kind):
        raise TypeError("not part of a report")
    return said


def is_whole(state: State, view: ClusterView) -> bool:
    """Every wanted slot is kept, healthy and current, nobody keeps too much, and enough members hold the document.

    Jobs have completed.
    """
    wanted, to_complete = dict.fromkeys(wanted_slots(state, view)), jobs.names(state)
    for slot in wanted:
        live = live_promises(state, view, slot)
        if not live and jobs.needs_no_keeper(state, keeping_of(state, view, slot)):
            continue
        if (
            len(live) != 1
            or not is_believed_healthy(live[0], view)
            or not state.is_current(live[0])
            or live[0].yielding
            or (service_of(slot) in to_complete and not jobs.has_completed(state, live[0]))
        ):
            return False
    surplus = any(
        p.node in view.alive and p.slot not in wanted for p in state.promises if p.state is not PromiseState.WITHDRAWN
    )
    return (
        not surplus and not updates.on_trial(state, view) and len(live_members(state, view)) >= resilience(state, view)
    )


def condition(state: State, view: ClusterView) -> str:
    """``whole``, ``degraded`` when a slot has no keeper or a failing one, otherwise ``converging``."""
    if is_whole(state, view):
        return "whole"
    for keeping in current_assignments(state, view).values():
        if jobs.needs_no_keeper(state, keeping):
            continue
        if keeping.holder is None or keeping.holder.state is PromiseState.FAILING:
            return "degraded"
    return "converging"


def healthy_slots(state: State, view: ClusterView) -> list[Slot]:
    return [
        slot
        for slot, keeping in current_assignments(state, view).items()
        if (keeping.holder is not None and is_believed_healthy(keeping.holder, view))
        or jobs.needs_no_keeper(state, keeping)
    ]


def present_guests(state: State, view: ClusterView) -> list[SharedEndpoint]:
    """The containers in a network that applications share, as far as their hosts are there."""
    there = {*view.alive, *view.awaited}
    return [guest for guest in state.guests if guest.node in there and not state.is_gone(guest.node)]


def network(state: State, view: ClusterView, names: Naming) -> Json:
    """What there is to say of a network that applications share; nothing of an application."""
    if not state.is_network:
        return {}
    addresses, applications = state.allocation.addresses(DEFAULT_NETWORK), guest_applications(state)
    containers = [
        {
            "application": applications.get(guest.application_id),
            "service": guest.service,
            "address": addresses.get((guest.node, guest.slot), ""),
            "node": guest.node,
            "node_name": names(guest.node),
            "healthy": guest.is_healthy,
        }
        for guest in present_guests(state, view)
    ]
    return {"network": {"internal": is_internal(state, DEFAULT_NETWORK), "containers": containers}}


def users(state: State, view: ClusterView) -> list[Json]:
    """The applications that use an external secret. ``current``: it has taken up the present value."""
    guests = present_guests(state, view)
    behind = {guest.service for guest in guests if not guest.is_healthy and guest.node in view.alive}
    return [{"id": id, "current": id not in behind} for id in sorted({guest.service for guest in guests})]


def secret(state: State, view: ClusterView) -> Json:
    """What there is to say of an external secret; nothing of an application."""
    if state.value is None:
        return {}
    return {"secret": {"name": state.name.removeprefix(PREFIX), "users": users(state, view)}}


def summary(state: State, view: ClusterView, deployment: str, names: Naming) -> Json:
    """One line of ``gary ps``. A completed job counts as ``healthy``, any other completed service as ``exited``."""
    assert state.effective is not None
    healthy = healthy_slots(state, view)
    exited = jobs.exited(state, (keeping_of(state, view, slot) for slot in healthy))
    return {
        "name": state.name,
        "id": deployment,
        "generation": state.number(state.effective),
        "services": len(state.services),
        "wanted": len(wanted_slots(state, view)),
        "healthy": len(healthy) - len(exited),
        "exited": len(exited),
        "state": condition(state, view),
        "members": sorted(names(node) for node in live_members(state, view)),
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
    """``gary status``: services, slots with their containers, members, and what is missing and why.

    If it ``is_brief``, ``unlisted`` counts the unkept slots of a service that are left out.
    """
    assert state.effective is not None
    names = remembering(state, names)
    situation = briefly(current_assignments(state, view)) if is_brief else assignments(state, view)
    wanted = Counter(map(service_of, wanted_slots(state, view)))
    unlisted = wanted - Counter(map(service_of, situation))
    holders = [keeping.holder for keeping in situation.values() if keeping.holder is not None]
    healthy = Counter(service_of(holder.slot) for holder in holders if is_believed_healthy(holder, view))
    updated = Counter(service_of(holder.slot) for holder in holders if state.is_current(holder))
    done = {slot for slot, keeping in situation.items() if jobs.needs_no_keeper(state, keeping)}
    healthy.update(map(service_of, done))
    updated.update(map(service_of, done))
    counted = (one for one in situation.values() if one.holder is None or is_believed_healthy(one.holder, view))
    exited = Counter(map(service_of, jobs.exited(state, counted)))
    to_complete = jobs.names(state)
    slots = [
        {**_slot(state, slot, keeping, names, reports), **jobs.progress(state, keeping, to_complete)}
        for slot, keeping in situation.items()
    ]
    slots += [
        _surplus(state, promise, names, reports)
        for promise in state.promises
        if promise.node in view.alive
        and promise.state is not PromiseState.WITHDRAWN
        and (promise.slot not in situation or situation[promise.slot].holder != promise)
    ]
    return {
        "name": state.name,
        "id": deployment,
        "generation": state.number(state.effective),
        "stamp": stamp(state.effective),
        "state": condition(state, view),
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
            }
            for service in state.services.values()
        ],
        "slots": slots,
        "failures": sorted(
            ({**one, "node_name": names(node)} for node, said in reports.items() for one in said.get("failures", ())),
            key=lambda one: -one.get("at", 0.0),
        ),
        "updates": updates.updates(state, view),
        "rolled_back_from": next((stamp(one.origin) for one in state.gone_back.values()), None),
        "unlisted": dict(unlisted),
        "ingress": [
            {"service": service.name, "port": port.host, "protocol": port.protocol, "entries": bool(service.entries)}
            for service in state.services.values()
            for port in service.ingress
        ],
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
        "missing": missing({slot: one for slot, one in situation.items() if slot not in done}, names, reports),
        "data": data(state, names, reports),
        "waiting": [
            {"node": node, "node_name": names(node), **said["waiting"]}
            for node, said in sorted(reports.items())
            if said.get("waiting")
        ],
        "cannot_read": sorted(map(names, view.behind)),
        "resilience": {"wanted": resilience(state, view), "have": len(live_members(state, view))},
        **network(state, view, names),
    }


def _pin(pin: Pin) -> Json:
    variants = [{"platform": one.platform, "id": one.id, "size_bytes": one.size_bytes} for one in pin.variants]
    return {"origin": pin.origin.value, "digest": pin.digest, "variants": variants}


def _role(state: State, node: NodeId) -> str:
    """What a holder of the document does. It is ``invited`` until it has stated itself that it holds the document."""
    if state.members[node].role is Role.INVITED:
        return "invited"
    return "runner" if state.runs_on(node) else "witness"


def remembering(state: State, names: Naming) -> Naming:
    """``names``, with the last known names of hosts that have data and are gone."""
    hosts = {home.node: home.host for home in state.homes}

    def name(node: NodeId) -> str:
        said = names(node)
        return hosts.get(node, said) if node.startswith(said) else said

    return name


def missing(situation: Mapping[Slot, SlotAssignment], names: Naming, reports: Mapping[NodeId, Json]) -> list[Json]:
    """Each slot that has no keeper or a failing one, with the reasons for which nodes have declined it."""
    found: list[Json] = []
    for slot, keeping in situation.items():
        if keeping.holder is not None and keeping.holder.state is not PromiseState.FAILING:
            continue
        declined = refusals(slot, reports)
        if keeping.holder is not None and keeping.holder.reason_code is ReasonCode.PAUSED:
            detail = f"it gets no traffic until 'docker unpause' on {names(keeping.holder.node)}"
        elif keeping.holder is not None:
            detail = keeping.holder.reason or "it fails"
            if keeping.places:
                detail += f"; it stays with its data: 'gary release' would start {slot} EMPTY on another host"
        elif keeping.held:
            where = ", ".join(map(names, sorted(keeping.places)))
            detail = (
                f"it waits for {where}, where its data are; only if that host is gone for good: "
                f"'gary release' starts {slot} EMPTY on another host"
            )
        elif declined:
            detail = "no node could take it"
        else:
            detail = "a keeper is being looked for"
        found.append({"slot": slot, "asked": sum(declined.values()), "declined": declined, "detail": detail})
    return found


def data(state: State, names: Naming, reports: Mapping[NodeId, Json]) -> list[Json]:
    """Where the data of each slot are, and how large, if that is known."""
    found: list[Json] = []
    for slot in state.current_replicas:
        node = home_of(state, slot)
        service = state.service(slot)
        if not node or service is None:
            continue
        stated = state.at_home.get(slot)
        sizes = reports.get(node, {}).get("sizes", {})
        for source in specs.sources(service) if stated is None else stated.sources:
            place = {"node": node, "node_name": names(node), "size_bytes": sizes.get(source)}
            found.append({"slot": slot, "source": source, **place})
    return found


def refusals(slot: Slot, reports: Mapping[NodeId, Json]) -> dict[str, int]:
    """How many nodes declined to take ``slot``, by reason."""
    declined: dict[str, int] = {}
    for member in reports.values():
        for reason, count in dict(member.get("declined", {}).get(slot, {})).items():
            declined[reason] = max(declined.get(reason, 0), count)
    return declined


def _live(slot: Slot, node: NodeId, reports: Mapping[NodeId, Json]) -> Json:
    """The container on ``slot``, as its node reports it. One that runs is preferred to one that has ended."""
    entries = [c for c in reports.get(node, {}).get("containers", ()) if c.get("slot") == slot]
    running = [entry for entry in entries if entry.get("state") == ContainerState.RUNNING.value]
    return dict((running or entries or [{}])[0])


def _slot(state: State, slot: Slot, keeping: SlotAssignment, names: Naming, reports: Mapping[NodeId, Json]) -> Json:
    holder = keeping.holder
    if holder is not None:
        return _surplus(state, holder, names, reports)
    return {
        "slot": slot,
        "service": service_of(slot),
        "state": "held" if keeping.held else "unkept",
        "node": None,
        "node_name": None,
        "generation": None,
        "current": jobs.needs_no_keeper(state, keeping),
        "reason": f"last kept by {', '.join(names(node) for node in keeping.lost)}" if keeping.lost else "",
        "reason_code": (ReasonCode.OTHER if keeping.lost else ReasonCode.NONE).value,
        "restarts": 0,
        "container": None,
        "ports": [],
    }


def _troubles(state: State, promise: Promise, report: Json) -> list[str]:
    """Those of a slot's node that concern it: a plain process needs no Docker."""
    service = state.promised(promise)
    is_process = service is not None and service.runtime is specs.RuntimeName.PROCESS
    return [
        one for one in report.get("trouble", "").split("; ") if not (is_process and one == engine_trouble("docker"))
    ]


def engine_trouble(runtime: str) -> str:
    return frozen_text.ENGINE_DOWN.format(runtime=runtime)


def _surplus(state: State, promise: Promise, names: Naming, reports: Mapping[NodeId, Json]) -> Json:
    live = _live(promise.slot, promise.node, reports)
    said = reports.get(promise.node, {})
    reason = promise.reason or said.get("reasons", {}).get(promise.slot, "")
    restarts = said.get("restarts", {}).get(promise.slot, 0)
    keeps_exiting = exit_code_of(reason) == 0 and (restarts > 1 or promise.state is PromiseState.FAILING)
    reasons = (reason, jobs.hint(state, promise) if keeps_exiting else "", *_troubles(state, promise, said))
    return {
        "slot": promise.slot,
        "service": service_of(promise.slot),
        "state": promise.state.value,
        "node": promise.node,
        "node_name": names(promise.node),
        "generation": state.number(promise.generation),
        "current": state.is_current(promise),
        "reason": "; ".join(reason for reason in reasons if reason),
        "reason_code": code_of(reason).value,
        "restarts": restarts,
        "paused": promise.reason_code is ReasonCode.PAUSED,
        "container": live.get("id"),
        "ports": live.get("ports", []),
    }


def promises(state: State, names: Naming, reports: Mapping[NodeId, Json], members: Sequence[NodeId]) -> Json:
    """``gary promises``: each promise, with the assessment of each member; ``unknown`` if a member did not answer."""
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


def endpoints(state: State, view: ClusterView, names: Naming, reports: Mapping[NodeId, Json]) -> Json:
    """``gary endpoints``: the addresses at which healthy slots can be reached now."""
    found: list[Json] = []
    for slot, keeping in current_assignments(state, view).items():
        holder = keeping.holder
        if holder is None or not is_believed_healthy(holder, view):
            continue
        address = str(reports.get(holder.node, {}).get("address", ""))
        for port in _live(slot, holder.node, reports).get("ports", []):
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
    return {"endpoints": found}
