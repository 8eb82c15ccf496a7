"""Handles ``gary move`` and ``gary accept`` for a replica that only other programs keep on a host."""

from __future__ import annotations

from typing import TYPE_CHECKING, Literal

from gary.core.commands.command import Command, save
from gary.core.commands.node_interface import CommandedNode
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.promises import PromiseState
from gary.core.deployments.scheduling.assignment import live_promises
from gary.core.deployments.scheduling.grades import Grade
from gary.core.deployments.scheduling.loopback_hosts import (
    displaced,
    loopback_host,
    loopback_slots,
    set_loopback_host,
    why_it_stays,
)
from gary.core.deployments.scheduling.slot_needs import needs_of
from gary.core.deployments.scheduling.suitability import assess, refusal_to_take
from gary.core.deployments.volumes.home_nodes import slots_on_same_host
from gary.core.volumes.moves.target_choice import reason_for_no_target
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import NodeId, Slot, rendezvous
from gary.model.problem_codes import ProblemCode
from gary.text.shell_commands import shell_command

if TYPE_CHECKING:
    from gary.protocol.replies.volumes import AcceptReply, NeedlessMove


async def move_stateless(
    here: CommandedNode, command: Command, deployment: Deployment, slot: Slot, to: NodeId
) -> NeedlessMove:
    """Give ``slot`` another loopback host, to which its node then hands it over. A repeated call reports on that."""
    await here.inventory.check([to] if to else list(here.cluster.alive), needs_of(deployment.state, [slot]))
    state, names = deployment.state, here.cluster.display_name
    slots, record = sorted((slot, *slots_on_same_host(state, slot))), loopback_host(state, slot)
    live = [promise for each in slots for promise in live_promises(state, deployment.view(), each)]
    source = next((each.node for each in live if each.node != to), record.node if record else to)
    if not (to and record and record.node == to):
        is_there = any(each.node == to for each in live)
        to = to if is_there else _target(here, deployment, slots, source, to)
        if command.has_flag("dry_run"):
            return {"step": "planned", "slots": slots, "from": names(source), "to": names(to)}
        set_loopback_host(state, draft := deployment.document.draft(), loopback_slots(state, slot), to, names(to))
        await save(here, command, deployment, draft)
    elif failing := next((each for each in live if each.node == to and each.state is PromiseState.FAILING), None):
        back = shell_command("; to undo the move, run: gary move {}/{} --to {}", state.name, slot, names(source))
        message = f"{failing.slot} is failing on {names(to)}: {failing.reason}"
        raise CommandError(ErrorCode.CONFLICT, message, "see 'gary status'" + back * (source != to))
    if live and all(each.node == to and each.state is PromiseState.HEALTHY for each in live):
        return {"step": "unchanged", "slots": slots, "from": names(to), "to": names(to)}
    step: Literal["planned", "starting"] = "planned" if command.has_flag("dry_run") else "starting"
    return {"step": step, "slots": slots, "from": names(source), "to": names(to)}


def _target(here: CommandedNode, deployment: Deployment, slots: list[Slot], source: NodeId, to: NodeId) -> NodeId:
    grades, refusals = dict[NodeId, Grade](), dict[NodeId, str]()
    for node in [to] if to else rendezvous(slots[0], [node for node in here.cluster.alive if node != source]):
        grade, fault = assess(here, deployment.state, slots, node)
        if reason := refusal_to_take(here, deployment.state, slots, node) or (fault if grade is Grade.UNABLE else ""):
            refusals[node] = reason
        else:
            grades[node] = grade
    if not grades:
        message = f"cannot move {', '.join(slots)}: {reason_for_no_target(here, refusals)}"
        raise CommandError(ErrorCode.REFUSED, message, "nothing was moved")
    return min(grades, key=grades.__getitem__)


async def accept_host(here: CommandedNode, command: Command, deployment: Deployment, slot: Slot) -> AcceptReply | None:
    """Let ``slot`` stay where it runs, if that is not its loopback host. Otherwise return None."""
    state = deployment.state
    for promise, record in displaced(state, live_promises(state, deployment.view(), slot)[:1]):
        name = here.cluster.display_name(promise.node)
        set_loopback_host(state, draft := deployment.document.draft(), loopback_slots(state, slot), promise.node, name)
        await save(here, command, deployment, draft)
        cause = f"{slot} stays on {name}, although {why_it_stays(state, record)}"
        here.events.tell("problem", f"accepted by an operator: {cause}", deployment=deployment.name, slot=slot)
        accepted = ProblemCode.LOOPBACK_PORT_MOVED.value
        return {"slot": slot, "node": promise.node, "node_name": name, "accepted": [{"code": accepted, "cause": cause}]}
    return None
