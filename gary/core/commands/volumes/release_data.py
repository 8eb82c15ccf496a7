"""Handles ``gary release``, which unbinds a replica from the host with its data, and checks for data loss on leave."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import TYPE_CHECKING

from gary import spec as specs
from gary.core.commands.command import Command, save
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.node_names import find_node, listed
from gary.core.commands.preconditions import check_not_expelled
from gary.core.commands.replication.promotion_plan import needs_force
from gary.core.commands.replication.survey import Survey, survey_held
from gary.core.commands.slot_names import find_slot
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.promises import PromiseState
from gary.core.deployments.documents.state import State
from gary.core.deployments.replication.replicated_groups import replicated_slots
from gary.core.deployments.scheduling.assignment import SlotAssignment, is_believed_healthy
from gary.core.deployments.scheduling.grades import Grade
from gary.core.deployments.scheduling.placement import refusal, requirement
from gary.core.deployments.scheduling.suitability import assess
from gary.core.deployments.volumes.data_mounts import data_without_writer
from gary.core.deployments.volumes.data_places import (
    data_names,
    data_nodes,
    stopped_slots,
    stored_data,
    volume_nodes,
)
from gary.core.deployments.volumes.home_nodes import home_of, slots_on_same_host
from gary.core.deployments.volumes.home_records import nodes_with_old_copy, release, released_with
from gary.core.deployments.volumes.layer_data import describe, kept_databases
from gary.core.deployments.volumes.run_volumes import run_data_on
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import NodeId, Slot
from gary.model.promotion_hints import promotion_hint
from gary.spec import Mount
from gary.spec.host_data import UNKNOWN, has_initial_contents
from gary.text.shell_commands import shell_command

if TYPE_CHECKING:
    from gary.protocol.replies.volumes import LeftBehind, ReleaseReply


async def unbind(here: CommandedNode, command: Command, deployment: Deployment) -> ReleaseReply:
    """Let a replica start on any node without its data, or move it to the node ``to`` and use the data there."""
    service, _, replica = command["slot"].partition("/")
    slot = find_slot(deployment.state, deployment.view(), here.cluster.display_name, service, replica)
    for survey in await survey_held(here, deployment):
        if survey.is_active and slot in survey.slots:
            _check_no_copy(here, deployment, survey)
    return await _release(here, command, deployment, slot)


def _check_no_copy(here: CommandedNode, deployment: Deployment, survey: Survey) -> None:
    """Raise ``CommandError`` if a node that is up has a copy of the group's data, or may have one."""
    cluster = here.cluster
    silent = (node for node in survey.record.holders if node in cluster.alive and node not in survey.reports)
    if hosts := sorted(map(cluster.display_name, (*dict(survey.copies()), *silent))):
        message = f"cannot release {survey.name}: there is a copy of its data on {listed(hosts)}"
        if survey.may_home_serve:
            hint = shell_command(
                "to start it elsewhere with its data, run: gary move {}/{}", deployment.name, survey.name
            )
        else:
            name = f"{deployment.name}/{survey.name}"
            hint = str(promotion_hint(name, needs_force=needs_force(here, deployment.state, survey)))
        raise CommandError(ErrorCode.REFUSED, message, hint)


async def _release(here: CommandedNode, command: Command, deployment: Deployment, slot: Slot) -> ReleaseReply:
    state = deployment.state
    situation = deployment.situation()
    if slot not in situation and slot not in stored_data(state) and slot not in stopped_slots(state):
        raise CommandError(ErrorCode.NOT_FOUND, f"no such slot {slot!r}", "'gary status --verbose' lists the replicas")
    to = ""
    if command["to"]:
        to = find_node(command["to"], {node: here.cluster.display_name(node) for node in here.cluster.alive})
        _check_movable(here, state, slot, to)
    elif slot in situation:
        _check_releasable(here, deployment, situation[slot])
    if command["empty"] and not to:
        _check_no_old_copy(here, state, slot)
    check_not_expelled(here)
    sharing = _slots_with_same_data(state, slot)
    answer: ReleaseReply = {
        "released": slot,
        "to": here.cluster.display_name(to) if to else None,
        "left": _data_left_behind(here, state, (slot, *sharing)),
    }
    notes = [f"this also releases the data of {listed(sharing)}, which is shared with {slot}"] if sharing else []
    tied = data_nodes(state, (other for other in slots_on_same_host(state, slot) if other not in sharing))
    if waiting := [other for other, node in tied.items() if node != to and state.data.has_data(other)]:
        notes.append(f"{slot} must run with {listed(waiting)}, whose data is not released; release that too")
    lost = (describe(slot, database) for promise, database in kept_databases(state) if promise.slot == slot)
    notes += (f"{cause}; its host deletes that with the container once {slot} runs elsewhere" for cause in lost)
    if slot in replicated_slots(state):
        notes.append(f"if a host with a copy returns and gets {slot}, it continues from that copy")
    if notes := notes + _initial_contents_notes(state, slot):
        answer["notes"] = notes
    draft = deployment.document.draft()
    release(state, draft, slot, to)
    await save(here, command, deployment, draft)
    return answer


def _check_no_old_copy(here: CommandedNode, state: State, slot: Slot) -> None:
    """A released slot may start on any host, and would use the data that it finds there."""
    cluster = here.cluster
    if hosts := [cluster.display_name(node) for node in nodes_with_old_copy(state, slot) if node in cluster.alive]:
        message = f"cannot release {slot}: it could start on {listed(hosts)}, which may have an old copy of its data"
        command = shell_command("gary release {}/{} --to {}", state.name, slot, hosts[0])
        hint = f"to start on that copy, run '{command}'; to start empty, give --to a host without a copy"
        raise CommandError(ErrorCode.REFUSED, message, hint)


def _check_movable(here: CommandedNode, state: State, slot: Slot, to: NodeId) -> None:
    service = state.service(slot)
    name = here.cluster.display_name(to)
    if service is None or not state.data.has_data(slot):
        message = f"cannot move {slot}: it has no data that binds it to a node"
        raise CommandError(
            ErrorCode.REFUSED, message, "use a placement constraint in the Compose file to choose the node"
        )
    if home_of(state, slot) == to:
        raise CommandError(
            ErrorCode.CONFLICT, f"the data of {slot} is already on {name}", "'gary status' shows where the data is"
        )
    # Other replicas may use the same data there, because the operator has copied it. So that is no reason to refuse.
    room, (grade, fault) = here.cluster.room(to), assess(here, state, [slot], to)
    if reason := fault if room is None or grade is Grade.UNABLE else refusal(requirement(service), room):
        raise CommandError(ErrorCode.REFUSED, f"cannot move {slot} to {name}: {reason}", "the replica was not moved")


def _check_releasable(here: CommandedNode, deployment: Deployment, situation: SlotAssignment) -> None:
    slot, holder = situation.slot, situation.holder
    # A failing slot may be waiting for anonymous volumes, which only its host knows about.
    fails = holder is not None and holder.state is PromiseState.FAILING
    if not (situation.places or situation.held or fails):
        message = f"cannot release {slot}: it is not bound to a node"
        raise CommandError(ErrorCode.CONFLICT, message, "'gary status' shows which node runs the replica")
    if holder is not None and is_believed_healthy(holder, deployment.view()):
        message = (
            f"cannot release {slot}: it is healthy on {here.cluster.display_name(holder.node)}, which has its data"
        )
        move = shell_command("gary move {}/{}", deployment.name, slot)
        hint = f"to move it with its data, run '{move}'; --to HOST here starts it EMPTY, unless you have copied that"
        raise CommandError(ErrorCode.CONFLICT, message, hint)


def _slots_with_same_data(state: State, slot: Slot) -> list[Slot]:
    """Return the other slots that have written to a volume or path that ``slot`` writes to. It moves as a whole."""
    service, stored = state.service(slot), stored_data(state)
    written = set(specs.sources(service) if service else ())
    together = sorted(other for other in slots_on_same_host(state, slot) if other != slot and other in stored)
    return [other for other in together if not written.isdisjoint(stored[other].sources)]


def _data_left_behind(here: CommandedNode, state: State, slots: Sequence[Slot]) -> list[LeftBehind]:
    """Return the volumes and paths that the first of ``slots`` with data leaves behind, and the host that has them."""
    home = next(filter(None, map(stored_data(state).get, slots)), None)
    if home is None:  # The slot has not run yet, and a deploy may have given it existing data.
        names: dict[NodeId, list[str]] = {}
        for claim in released_with(state, slots[0]):
            names.setdefault(claim.node, []).append(claim.name)
        name_of = here.cluster.display_name
        return [{"node": node, "node_name": name_of(node), "sources": names[node]} for node in sorted(names) if node]
    return [{"node": home.node, "node_name": home.host, "sources": data_names(state, home.slot, home.sources)}]


def _initial_contents_notes(state: State, slot: Slot) -> list[str]:
    """Return a note for each writable relative bind mount, saying what a released replica will find in it."""
    service = state.service(slot)
    seeds = () if service is None else (mount for mount in service.mounts if has_initial_contents(service, mount))
    return [f"on a host without {mount.source}, the replica {_describe_initial_contents(mount)}" for mount in seeds]


def _describe_initial_contents(mount: Mount) -> str:
    if mount.payload is not None:
        return "starts with the files that were uploaded when the mount was deployed"
    return (
        "cannot start, because the path was never uploaded"
        if mount.imprint == UNKNOWN
        else "starts with an empty directory"
    )


def slots_with_data_on(deployment: Deployment, node: NodeId) -> list[Slot]:
    """Return the slots (replicas) whose data is on ``node``, whether they are running or not.

    ``node`` must be this node, which alone knows all its anonymous volumes.
    """
    state, anonymous = deployment.state, deployment.handover.anonymous
    stopped = {slot for slot, host in stopped_slots(state).items() if host == node}
    promised = {promise.slot for promise in state.promises_of(node)}
    stated = {slot for slot, home in stored_data(state).items() if home.node == node}
    readers = {slot for slot in promised if data_without_writer(state, (slot,)) and node in volume_nodes(state, slot)}
    return sorted(
        stopped | readers | {slot for slot in promised | stated if home_of(state, slot) == node or slot in anonymous}
    )


def check_no_data_left_behind(deployments: Collection[Deployment], node: NodeId) -> None:
    """Raise ``CommandError`` if ``node``, which is about to leave the cluster, has the data of any service."""
    left = [f"{deployment.name}/{slot}" for deployment in deployments for slot in slots_with_data_on(deployment, node)]
    if left:
        message = f"cannot leave: the data of {listed(left)} would be left behind on this host"
        hint = "add --move-data to move it to other hosts, or --abandon-data to start from a copy, or else EMPTY"
        if any(node in stopped_slots(deployment.state).values() for deployment in deployments):
            hint += "; anonymous volumes move only with a running replica, so use 'gary start' or 'gary scale' first"
        raise CommandError(ErrorCode.REFUSED, message, hint)
    if left := [f"{name} of {each.name}" for each in deployments for name in run_data_on(each.state, node)]:
        message = f"cannot leave: {listed(left)}, which 'gary run' has written, would be left behind on this host"
        raise CommandError(ErrorCode.REFUSED, message, "copy what you still need, and add --abandon-data")
