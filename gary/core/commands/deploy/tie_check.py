"""Refuse a deploy whose tied services cannot have one host in this cluster, and list the ties for its plan."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import combinations
from typing import TYPE_CHECKING

from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.node_names import listed
from gary.core.deployments.documents.state import State
from gary.core.deployments.scheduling.placement import unmet_constraint
from gary.core.deployments.volumes.data_places import data_nodes
from gary.core.deployments.volumes.home_nodes import group_of, slots_on_same_host
from gary.core.host.resources import AvailableResources
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import Slot, service_of
from gary.spec import Service, Spec
from gary.spec.tie_faults import how_to_untie
from gary.spec.ties import groups_of, reasons_between, required_ties, ties
from gary.text.shell_commands import shell_command

if TYPE_CHECKING:
    from gary.protocol.replies.deploy import TiedServices


def tied_services(spec: Spec) -> list[TiedServices]:
    found = ties(spec)
    groups = sorted(map(sorted, set(groups_of(found).values())))
    return [{"services": names, "reasons": reasons_between(found, names)} for names in groups]


def check_ties(here: CommandedNode, state: State, after: State) -> None:
    """Raise ``CommandError`` if ports, constraints or data would keep tied slots apart. ``after`` has the new spec."""
    assert after.spec is not None
    rooms = [room for node in (*here.cluster.alive, *here.cluster.away()) if (room := here.cluster.room(node))]
    tied = (slot for slot in after.current_replicas if service_of(slot) in after.data.sharing)
    for first in dict.fromkeys(group_of(after, slot) for slot in tied):
        slots = (first, *slots_on_same_host(after, first))
        services = [after.services[name] for name in sorted(set(map(service_of, slots)))]
        of_settings = (*_by_ports(services), *_by_constraints(services, rooms))
        for name, conflict, fix in (*of_settings, *_by_homes(here, state, after, slots, rooms)):
            found, names = ties(after.spec), sorted(after.data.sharing[name])
            reasons = "; ".join(reasons_between(found, names))
            message = f"cannot run {listed(names)} on one host: {conflict}. They need one because {reasons}"
            raise CommandError(ErrorCode.REFUSED, message, fix + how_to_untie(found, names, name))


def _by_ports(services: Sequence[Service]) -> Iterator[tuple[str, str, str]]:
    """Yield a service, its conflict and the fix, as the other checks do."""
    owners: dict[tuple[int | None, str], str] = {}
    for name, port in ((service.name, port) for service in services for port in service.fixed_ports):
        if (owner := owners.setdefault((port.host, port.protocol), name)) != name:
            yield name, f"{owner} and {name} both publish port {port.host}/{port.protocol}", "publish another port"


def _by_constraints(services: Sequence[Service], rooms: Sequence[AvailableResources]) -> Iterator[tuple[str, str, str]]:
    """A service that matches no node just waits for one, as it does without ties."""
    matching = {
        service.name: {room.node for room in rooms if not unmet_constraint(service.constraints, room)}
        for service in services
        if service.constraints
    }
    if matching and all(matching.values()) and not set.intersection(*matching.values()):
        conflict = f"no node matches the placement constraints of {listed(sorted(matching))} together"
        yield max(matching), conflict, "change the constraints"


def _by_homes(
    here: CommandedNode, state: State, after: State, slots: Sequence[Slot], rooms: Sequence[AvailableResources]
) -> Iterator[tuple[str, str, str]]:
    """Judge only the optional ties that this deploy adds. ``data_check`` covers the data that services share."""
    assert after.spec is not None
    name_of, required = here.cluster.display_name, groups_of(required_ties(after.spec))
    records = (state.loopback_hosts.get(slot) for slot in slots if service_of(slot) in after.loopback_services)
    with_data = data_nodes(after, slots)
    homes = {record.slot: record.node for record in records if record and record.node} | with_data

    def bound(slot: Slot) -> str:
        if slot not in with_data and service_of(slot) not in after.loopback_ports:
            return f"{slot} may use programs on {name_of(homes[slot])}"
        return f"{slot} has {'data' if slot in with_data else 'loopback ports'} on {name_of(homes[slot])}"

    def is_new(slot: Slot, other: Slot) -> bool:
        before = (*state.data.sharing.get(service_of(slot), ()), *required.get(service_of(slot), ()))
        return service_of(other) not in (service_of(slot), *before)

    for slot, other in combinations(homes, 2):
        if homes[slot] != homes[other] and is_new(slot, other):
            conflict = f"{bound(slot)}, and {bound(other)}"
            move = shell_command("gary move {}/{} --to {}", after.name, other, name_of(homes[slot]))
            yield service_of(other), conflict, f"first bring them to one host: {move}"
    for slot, room in ((slot, room) for slot in homes for room in rooms if room.node == homes[slot]):
        for name in (service_of(other) for other in slots if is_new(slot, other)):
            if unmet_constraint(after.services[name].constraints, room):
                conflict = f"{bound(slot)}, which does not match the placement constraints of {name}"
                yield name, conflict, "change the constraints, or first use 'gary move'"
