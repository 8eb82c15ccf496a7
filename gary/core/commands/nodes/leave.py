"""Handles ``gary leave``: drains this node, hands over its deployments, and leaves the cluster."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

from gary.core.commands.command import Command
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.node_names import counted, listed
from gary.core.commands.nodes.stuck_handovers import explain_stuck
from gary.core.commands.replication.node_removal import check_may_leave, groups_without
from gary.core.commands.volumes.release_data import check_no_data_left_behind, slots_with_data_on
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.promises import Promise
from gary.core.deployments.scheduling.grades import Grade
from gary.core.deployments.scheduling.suitability import refusal_to_take
from gary.core.deployments.volumes.home_records import release
from gary.core.io.io_requests import FindKeptState
from gary.core.replication.failover.records import LiveStage
from gary.core.replication.home.successors import best_holder
from gary.core.tasks import Cancelled, TimedOut, wait_for
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import NodeId, Slot
from gary.model.promotion_hints import promotion_hint

if TYPE_CHECKING:
    from gary.core.replication.group import Group
    from gary.core.replication.home.handover import RequestedHandover
    from gary.protocol.replies.common import Progress
    from gary.protocol.replies.nodes import LeaveReply

POLL_S = 0.25
HOLDER_WAIT_S = 30.0
"""How long ``--abandon-data`` waits for a holder that has a copy and cannot run the services."""


async def leave(here: CommandedNode, command: Command[Progress]) -> LeaveReply:
    if here.advertising.is_leaving:
        raise CommandError(
            ErrorCode.CONFLICT, "this node is already leaving the cluster", "wait for the current attempt to finish"
        )
    if here.cluster.is_isolated and not here.is_expelled:
        known = len(here.swim.members()) > 1
        message = (
            "cannot leave: no other node is reachable to take over this node's replicas"
            if known
            else "cannot leave: this node is not in a cluster"
        )
        hint = "bring another node back online first, or " * known + "just stop the agent; its containers keep running"
        raise CommandError(ErrorCode.REFUSED, message, hint)
    handovers = {} if here.is_expelled else _release_data(here, command)
    _set_leaving(here, is_leaving=True)
    if here.is_expelled:
        # The other nodes have already replaced this node's replicas, and accept no handover from it.
        here.events.tell("leave", "stopping this node's replicas")
        here.abandon()
    else:
        here.events.tell("leave", "moving this node's replicas to other nodes")
        _announce_copies(here, command)
        _announce_kept_data(here, command)
        _remove_drills(here, command)
    try:
        await _wait_until_empty(here, command, handovers)
        await here.tasks.io(FindKeptState(deletes=True))
    except (CommandError, Cancelled):
        _set_leaving(here, is_leaving=False)
        raise
    await wait_for(here.leave_cluster)
    return {"left": True, "message": "left the cluster"}


async def _wait_until_empty(
    here: CommandedNode, command: Command[Progress], handovers: dict[Group, RequestedHandover | None]
) -> None:
    until, shown = here.clock.now + command["timeout_s"], ""
    while True:
        _abandon_failed_handovers(here, handovers, command)
        if not (remaining := _remaining_work(here)):
            return
        for group in (group for group in handovers if group.local.voter.is_home and not _successor(group)):
            remaining += f"; {_name(group)} waits for a reachable holder on which it fits"
        if here.clock.now >= until:
            raise await _timeout_error(here, remaining)
        if remaining != shown:
            command.send({"message": (shown := remaining)})
        await here.tasks.sleep(POLL_S)


def _remove_drills(here: CommandedNode, command: Command[Progress]) -> None:
    for deployment in [each for each in here.deployments.values() if each.state.drill and each.state.instances]:
        command.send({"message": f"removing the drill {deployment.name}"})
        draft = deployment.document.draft()
        for instance in sorted(deployment.state.instances):
            draft.remove(instance)
        deployment.write(draft, here.clock.now)
        here.evaluate(deployment.id)


def _announce_kept_data(here: CommandedNode, command: Command[Progress]) -> None:
    """No move takes it along, and no deploy starts without it unless the user says so."""
    homes = (home for id in here.retained_data.deployments for home in here.retained_data.of(id) if not home.node)
    if names := sorted({name for home in homes for name in home.sources or ["anonymous volumes"] * home.is_adopted}):
        message = (
            f"warning: the data of removed applications stays on this host ({listed(names)}); a later deploy waits for "
            "it until you run 'gary release APP/SERVICE/1'"
        )
        command.send({"message": message})


def _announce_copies(here: CommandedNode, command: Command[Progress]) -> None:
    for copied in here.replicator.all_groups():
        if here.node in copied.local.record.holders and not copied.local.record.is_ended:
            name = _name(copied)
            command.send({"message": f"the copy of {name} on this node will be replaced, if another node can keep it"})

    for group in groups_without(here, here.node):
        if group.warning and not (group.is_home and group.outage):
            command.send({"message": f"warning: {group.warning}"})


def _set_leaving(here: CommandedNode, *, is_leaving: bool) -> None:
    here.advertising.is_leaving = is_leaving
    here.announce_offers()


def _release_data(here: CommandedNode, command: Command[Progress]) -> dict[Group, RequestedHandover | None]:
    """Release the replicas whose data is on this node, so that they can start elsewhere.

    A replicated group is handed over to a holder; its move is None if it cannot begin. Raises ``CommandError`` if
    there are such replicas without ``--abandon-data``, or if a group needs this node.
    """
    handovers: dict[Group, RequestedHandover | None] = {}
    applications = [each for each in here.deployments.values() if not each.state.drill]
    if not command.has_flag("abandon_data"):
        check_no_data_left_behind(applications, here.node)
        check_may_leave(here, abandons_data=False)
        return handovers
    _check_still_home(here)
    check_may_leave(here, abandons_data=True)
    for group in here.replicator.all_groups():
        if group.local.voter.is_home and group.local.spec is not None and (holders := _holders_that_are_up(group)):
            holder = _successor(group) or holders[0]
            handovers[group] = (
                group.home.operations.hand_over(holder) if group.local.saved.stage is LiveStage.READY else None
            )
    for deployment in applications:
        moving = {slot for g in handovers if g.local.deployment is deployment for slot in g.local.slots}
        _abandon(here, deployment, set(slots_with_data_on(deployment, here.node)) - moving)
    return handovers


def _abandon(here: CommandedNode, deployment: Deployment, slots: Iterable[Slot], to: NodeId = "") -> None:
    draft = deployment.document.draft()
    for slot in sorted(slots):
        anonymous_on = here.node if slot in deployment.handover.anonymous else ""
        release(deployment.state, draft, slot, to, anonymous_on=anonymous_on)
        here.events.tell(
            "leave", "the replica's data is left behind on this host", deployment=deployment.name, slot=slot
        )
    deployment.write(draft, here.clock.now)
    here.evaluate(deployment.id)


def _abandon_failed_handovers(
    here: CommandedNode, handovers: dict[Group, RequestedHandover | None], command: Command[Progress]
) -> None:
    """Let the groups that cannot send their last writes continue from a holder's copy."""
    for group, handover in list(handovers.items()):
        local, holder = group.local, _successor(group)
        if not holder or not local.voter.is_home:
            continue
        if handover is not None and _waits_in_vain(group, handover):
            if holder != handover.target:
                handover.cancel(f"{local.name(holder)} takes over instead")
                handovers[group] = group.home.operations.hand_over(holder)
                continue
            handover.copy_last_writes()
        error = "its data is not ready on this node" if handover is None else _reason_to_abandon(group, handover)
        if error:
            del handovers[group]
            if handover is not None:
                handover.cancel(error)
            command.send({"message": f"{_name(group)} continues from the last copy on {local.name(holder)}: {error}"})
            slots = set(slots_with_data_on(local.deployment, here.node)).intersection(local.slots)
            _abandon(here, local.deployment, slots, holder)


def _waits_in_vain(group: Group, move: RequestedHandover) -> bool:
    """Whether the services still run here only because the target cannot start them."""
    local, report = group.local, group.local.peers.report_of(move.target)
    has_waited = report is not None and report.newest and local.now >= move.began_at + HOLDER_WAIT_S
    is_waiting = not (move.is_over or move.stops_services)
    return bool(has_waited) and is_waiting and local.fitness(move.target).grade is Grade.UNABLE


def _reason_to_abandon(group: Group, move: RequestedHandover) -> str:
    if move.only_copies and move.is_copied and not move.is_over:
        return "; ".join(filter(None, ("that copy has every write", group.local.fitness(move.target).reason)))
    return move.error or group.home.failure()


def _check_still_home(here: CommandedNode) -> None:
    """Raise ``CommandError`` if another node may have taken over data that this node would abandon."""
    for group in here.replicator.all_groups():
        local = group.local
        is_listed = local.saved.store.name in slots_with_data_on(local.deployment, here.node)
        is_sure = local.voter.is_home and (group.lease.is_held or not local.saved.is_fenced)
        if is_listed and len(local.record.all_voters) > 1 and not is_sure:
            name = _name(group)
            message = f"cannot abandon the data of {name}: this node has no lease, so another one may serve it"
            hint = f"wait until its voters are reachable; or, {promotion_hint(name, needs_force=True)}"
            raise CommandError(ErrorCode.REFUSED, message, hint)


def _remaining_work(here: CommandedNode) -> str:
    """Describe what this node still has to move or stop before it can leave. Empty if nothing is left."""
    if here.deployments:
        slots, documents = len(_promises(here)), len(here.deployments)
        if not slots and any(
            item.is_held for id in here.deployments for item in here.supply.content_of(id).items.values()
        ):
            return f"{counted(documents, 'deployment')} with images to hand over"
        return f"{counted(slots, 'replica')} and {counted(documents, 'deployment')} to hand over"
    # Containers may remain from deployments that this node has lost. Other nodes decide whether they must stop.
    containers = here.engines.containers()
    if containers:
        return f"{counted(len(containers), 'container')} to stop"
    # Changes are sent to other nodes only after they are on disk, so pending writes would be lost.
    return "waiting for disk writes to finish" if len(here.write_queue) else ""


def _promises(here: CommandedNode) -> list[Promise]:
    return [promise for held in here.deployments.values() for promise in held.state.promises_of(here.node)]


async def _timeout_error(here: CommandedNode, remaining: str) -> CommandError:
    """Report which replicas could not be moved, and why."""
    containers = [] if here.deployments else here.engines.containers()
    slots = [promise.slot for promise in _promises(here)] or [container.labels.slot for container in containers]
    message = f"timed out leaving the cluster ({remaining}{': ' + listed(slots) if slots else ''})"
    why = await explain_stuck(here, [held for held in here.deployments.values() if held.state.promises_of(here.node)])
    hint = "'gary status' shows where each replica runs"
    if containers:
        hint = "if these containers are no longer needed, remove them with 'docker rm --force'"
        hint += ", which keeps their volumes"
    return TimedOut(f"{message}{why}; this node stays in the cluster", f"{hint}; or use a longer --timeout")


def _name(group: Group) -> str:
    return f"{group.local.deployment.name}/{group.local.saved.store.name}"


def _holders_that_are_up(group: Group) -> list[NodeId]:
    """Return the best holder first, and then those that are not ready to take over yet."""
    local = group.local
    up = {
        node: local.peers.report_of(node) for node in sorted(local.record.holders) if node in local.here.cluster.alive
    }
    usable = (node for node, report in up.items() if report is None or report.newest or not report.problem)
    return list(dict.fromkeys(filter(None, (best_holder(local), *usable))))


def _successor(group: Group) -> NodeId:
    """Return the holder that gets the abandoned slots, or an empty string to wait for one.

    No other node may start them afterwards. So a holder on which they do not fit, for example beside another replica
    with the same port, is chosen only if no holder is down.
    """
    local, up = group.local, _holders_that_are_up(group)
    fitting = [node for node in up if not refusal_to_take(local.here, local.state, local.slots, node)]
    are_all_up = all(node in local.here.cluster.alive for node in local.record.holders)
    return next(iter(fitting or (up if are_all_up else ())), "")
