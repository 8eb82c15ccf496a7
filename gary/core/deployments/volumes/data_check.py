"""The check before every container start: each volume and path that it mounts has its newest data here (rule 11)."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from gary.core.deployments.documents.members import MemberRole
from gary.core.deployments.documents.state import State
from gary.core.deployments.node_interface import MemberNode, MissingContent
from gary.core.deployments.replication.replicated_groups import group_with, replicated_groups, stored_sources
from gary.core.deployments.volumes.claims import VolumeClaim
from gary.core.deployments.volumes.data_moves import stopping_moves
from gary.core.deployments.volumes.home_nodes import home_of
from gary.core.deployments.volumes.volume_locations import overlaps
from gary.model.identity import DeploymentId, NodeId, Slot, index_of, service_of
from gary.spec import Service
from gary.spec.caches import has_only_anonymous_data
from gary.text.shell_commands import shell_command


class LostData(MissingContent):
    """This host no longer has a volume or directory that it had for the container."""


def missing_data(
    here: MemberNode,
    id: DeploymentId,
    state: State,
    slot: Slot,
    service: Service,
    addresses: frozenset[str] | None = None,
) -> MissingContent | None:
    """Return why a container of ``service``, which may be an old version, must not start on this node yet.

    ``addresses``: those of a one-off container that uses the data of ``slot``.
    """
    return misplaced_data(here, id, state, slot, service) or here.replicator.lack(id, state, slot, addresses)


def misplaced_data(
    here: MemberNode, id: DeploymentId, state: State, slot: Slot, service: Service
) -> MissingContent | None:
    """The part of ``missing_data`` that the document and the last look at the disk decide."""
    if (gate := here.data_gate(id)) and (lack := gate.lack(slot, service)):
        return lack
    if not service.mounts or not index_of(slot).isdecimal() or not (names := state.data.locations.names_used(service)):
        return _awaited_report(here, id, state) if _may_have_adopted_data(state, slot, service) else None
    locations, name_of = state.data.locations, here.cluster.display_name
    is_current = state.service(slot) == service
    needed = locations.needed_by(slot) if is_current else [c for c in locations.used_by(slot, service) if c.node]
    may_be_old = not needed or any(claim.since < state.first_clock for claim in needed)
    if may_be_old and (awaited := _awaited_report(here, id, state)):
        return awaited
    if _has_unrecorded_data(state, slot):
        cause = "it was stopped before Gary recorded where data is; find its host with 'gary volumes', and run"
        release = shell_command("gary release {}/{} --to HOST", state.name, slot)
        return MissingContent(f"{cause}: {release}")
    if _is_in_other_store(state, here.node, slot, names):
        return MissingContent("waiting until data is moved out of replicated storage")
    moving = (state.data.recorded_homes.get(each) for move in stopping_moves(state, here.node) for each in move.slots)
    if any(home and overlaps(names, locations.names(home.sources)) for home in moving):
        return MissingContent("waiting until the move of its data has ended")
    nodes = {claim.node for claim in needed}
    if len(nodes) > 1:
        hint = "deploy a file in which separate services mount them, and use 'gary move' to bring those to one host"
        return MissingContent(f"its data is on several hosts ({described(needed, name_of)}); {hint}", is_failing=True)
    if not nodes <= {here.node}:
        return MissingContent(f"its data is elsewhere ({described(needed, name_of)})")
    return here.borrowers.lack(id, service)


def _has_unrecorded_data(state: State, slot: Slot) -> bool:
    """Whether the slot may have run before the migration, on a host that nothing in the document names."""
    is_early = any((instance, slot) in state.early_slots for instance in state.instances)
    return is_early and state.data.has_data(slot) and slot not in state.data.own_claims and not home_of(state, slot)


def _may_have_adopted_data(state: State, slot: Slot, service: Service) -> bool:
    """Whether a slot that has not run yet could turn out to have volumes from the take-over of a removed deployment."""
    promises = state.by_slot.get(slot, ())
    return bool(promises) and not any(each.once_healthy for each in promises) and has_only_anonymous_data(service)


def _awaited_report(here: MemberNode, id: DeploymentId, state: State) -> MissingContent | None:
    cluster, unheard = here.cluster, unheard_owners(here, id, state)
    if not (owners := [node for node in unheard if node in cluster.alive]):
        return None
    return MissingContent(f"waiting for {cluster.display_name(min(owners))} to report its data from an earlier deploy")


def _is_in_other_store(state: State, node: NodeId, slot: Slot, names: list[str]) -> bool:
    """Whether a replicated group on ``node`` has some of the data, and would not give it to ``slot``."""
    for entry in state.data.group_entries.values():
        if entry.record.is_ended or entry.record.home != node:
            continue
        stored, group = (
            state.data.locations.names(stored_sources(state, entry)),
            replicated_groups(state).get(entry.group),
        )
        if group is None:
            is_other_replica = slot not in entry.slots and service_of(slot) in map(service_of, entry.slots)
            if overlaps(names, stored) and not is_other_replica:
                return True
        elif not set(names).isdisjoint(stored):
            own = group_with(state, slot)
            if own is None or set(own.sources).isdisjoint(group.sources):
                return True
    return False


def unheard_owners(here: MemberNode, id: DeploymentId, state: State) -> frozenset[NodeId]:
    """Return the nodes with data from an earlier deploy that have not recorded it. A former member has done that."""
    members = state.members
    reported = {
        node for node in here.cluster.owners(id) if node not in members or members[node].role is MemberRole.INVITED
    }
    return frozenset(node for node in state.unheard if node not in here.cluster.left) | reported


def described(locations: Iterable[VolumeClaim], name_of: Callable[[NodeId], str]) -> str:
    return ", ".join(sorted({f"{each.name} on {name_of(each.node)}" for each in locations}))
