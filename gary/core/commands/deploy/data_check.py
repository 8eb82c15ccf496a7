"""Refuse an edit of the file after which a service could not run with all its data."""

from __future__ import annotations

from dataclasses import replace
from itertools import permutations
from typing import TYPE_CHECKING

from gary.core.commands.deploy.tie_check import check_ties
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.node_names import listed
from gary.core.deployments.documents.state import State
from gary.core.deployments.replication.replicated_groups import GroupSpec, can_continue, replicated_groups
from gary.core.deployments.volumes.data_check import described
from gary.core.deployments.volumes.data_mounts import data_without_writer
from gary.core.deployments.volumes.data_places import (
    all_copies,
    data_nodes,
    has_any_data,
    stopped_slots,
    volume_nodes,
    where,
    with_retained,
)
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import Generation, NodeId, Slot, index_of, service_of
from gary.spec import Spec, sources
from gary.text.shell_commands import shell_command

if TYPE_CHECKING:
    from gary.protocol.replies.deploy import DeployReply


def check_data_stays_reachable(here: CommandedNode, state: State, spec: Spec) -> None:
    """Raise ``CommandError`` if ``spec`` needs two hosts in one place, or a group that cannot be rebuilt."""
    check_ties(here, state, after := _state_with(here, state, spec))
    if not _has_data(after):
        return
    for slot in after.current_replicas:
        _check_one_host(here, state, after, slot)
    _check_old_stores(here, state, after)
    for group in replicated_groups(after).values():
        _check_one_home(here, state, group)


def add_data_consequences(here: CommandedNode, state: State, spec: Spec, planned: DeployReply) -> set[str]:
    """Add notes and warnings to ``planned``, and return the services that data without a writer keeps on its host."""
    if not _has_data(after := _state_with(here, state, spec)):
        return set()
    planned["notes"] += _notes_on_left_volumes(here, state, spec)
    for id, group in replicated_groups(after).items():
        before, entry = replicated_groups(state).get(id), state.data.group_entries.get(id)
        if before is None or entry is None or can_continue(after, group, before.sources):
            continue
        slots = listed(group.writers)
        planned["notes"].append(f"replication begins again for {slots}, because the volumes change: one restart")
    reasons = ((slot, data_without_writer(after, (slot,))) for slot in after.current_replicas)
    bound = {service_of(slot): reason for slot, reason in reasons if reason}
    planned["warnings"] += [f"{name} waits for its host if that is lost: {reason}" for name, reason in bound.items()]
    return set(bound)


def _notes_on_left_volumes(here: CommandedNode, state: State, spec: Spec) -> list[str]:
    """A service that is removed while another is added may have been renamed, and anonymous volumes do not follow."""
    names = {service.name for service in spec.services}
    removed = state.services.keys() - names if names - state.services.keys() else ()
    homes = data_nodes(state, (slot for slot in sorted(state.data.adopted) if service_of(slot) in removed))
    return [
        f"the anonymous volumes of {slot} stay on {here.cluster.display_name(node)}; only a service named "
        f"{service_of(slot)} gets them again"
        for slot, node in homes.items()
    ]


def _state_with(here: CommandedNode, state: State, spec: Spec) -> State:
    retained = here.retained_data.of(here.enrolment.id_of(spec.name)) if state.spec is None else ()
    return replace(with_retained(state, retained, here.node), specs={Generation("", 0, here.node): spec}, groups=())


def _has_data(state: State) -> bool:
    return has_any_data(state) or any(service.group for service in state.services.values())


def _check_one_home(here: CommandedNode, state: State, group: GroupSpec) -> None:
    """Refuse to join slots on different hosts. Those with only anonymous volumes have no claims that would show it."""
    homes = data_nodes(state, group.writers)
    for slot, other in permutations(homes if group.joined else (), 2):
        is_new = service_of(other) not in state.data.sharing.get(service_of(slot), ())
        if is_new and homes[slot] != homes[other] and not sources(state.services[service_of(slot)]):
            target = here.cluster.display_name(homes[other])
            hint = shell_command("first bring the data to one host: gary move {}/{} --to {}", state.name, slot, target)
            raise CommandError(ErrorCode.REFUSED, f"cannot join {slot} and {other}: they are on different hosts", hint)


def _check_old_stores(here: CommandedNode, state: State, after: State) -> None:
    """Refuse a new mount of a volume that may still be in a store without ``has_no_others``."""
    locations = state.data.locations
    added = {name for each in after.services.values() for name in after.data.locations.names_used(each)}
    added.difference_update(*map(locations.names_used, state.services.values()))
    for entry in state.data.group_entries.values():
        homes = () if entry.record.is_ended or entry.has_no_others else all_copies(state)
        had = {name for home in homes if home.slot in entry.slots for name in locations.names(home.sources)}
        for name in sorted(added & had.difference(locations.names(entry.sources or ()))):
            claim = locations.find(name, index_of(entry.slots[0]))
            if claim is None or claim.node not in {each.record.home for each in state.groups}:
                continue
            host, slot = here.cluster.display_name(claim.node), entry.slots[0]
            message = f"cannot mount {name} again: its data may still be in the replicated storage of {slot}"
            hint = f"to put it back, first deploy with 'replicate: false' and no failover while {slot} is on {host}"
            raise CommandError(ErrorCode.REFUSED, message, hint)


def _check_one_host(here: CommandedNode, state: State, after: State, slot: Slot) -> None:
    needed, nodes, name_of = after.data.locations.needed_by(slot), volume_nodes(after, slot), here.cluster.display_name
    if nodes <= volume_nodes(state, slot):
        return
    data = described(needed, name_of)
    if (node := _anonymous_node(state, slot)) and node not in nodes:
        nodes, data = nodes | {node}, f"{data}, anonymous volumes or a container's files on {name_of(node)}"
    if len(nodes) < 2:
        return
    names = {claim.name for claim in needed}
    users = ((each, claim) for each in state.current_replicas for claim in state.data.locations.needed_by(each))
    movable = ((each, c.node) for each, c in users if c.name in names and c.node in nodes and state.data.has_data(each))
    hint = "first deploy a file in which separate services mount them, and use 'gary move' to bring those to one host"
    if found := next(movable, None):
        target = name_of(min(nodes - {found[1]}))
        hint = shell_command("first bring the data to one host: gary move {}/{} --to {}", after.name, found[0], target)
    raise CommandError(ErrorCode.REFUSED, f"cannot deploy {slot}: its data is on several hosts ({data})", hint)


def _anonymous_node(state: State, slot: Slot) -> NodeId:
    """Return the node with the slot's anonymous volumes, if any, even while it is stopped or scaled down."""
    if promises := state.active_promises.get(slot):
        return promises[0].node if promises[0].has_unnamed_data else ""
    has_no_others = state.data.has_data(slot) and not sources(state.services[service_of(slot)])
    has_volumes = has_no_others or slot in state.data.adopted or slot in stopped_slots(state)
    return next(iter(where(state, slot)), "") if has_volumes else ""
