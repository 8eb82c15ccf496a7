"""Handles ``gary accept``, which ends the problems about lost or replaced data, low memory or moved ports."""

from __future__ import annotations

from typing import TYPE_CHECKING

from gary.core.commands.command import Command, save
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.node_names import listed
from gary.core.commands.peers import forward
from gary.core.commands.preconditions import check_not_expelled
from gary.core.commands.slot_names import find_slot
from gary.core.commands.volumes.loopback_moves import accept_host
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.scheduling.memory_needs import waiver
from gary.core.deployments.volumes.data_moves import services_of
from gary.core.deployments.volumes.data_places import where
from gary.core.deployments.volumes.home_nodes import slots_on_same_host
from gary.core.tasks import wait_for
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import Slot
from gary.model.problem_codes import ProblemCode
from gary.protocol import operations as ops

if TYPE_CHECKING:
    from gary.protocol.replies.volumes import AcceptReply


async def accept(here: CommandedNode, command: Command, deployment: Deployment) -> AcceptReply:
    """Pass the command to the host with the replica's data, which alone has looked at it."""
    check_not_expelled(here)
    state, names = deployment.state, here.cluster.display_name
    service, _, replica = command["slot"].partition("/")
    slot = find_slot(state, deployment.view(), names, service, replica)
    if command.has_flag("low_memory"):
        return await _accept_low_memory(here, command, deployment, slot)
    if not command.has_flag("empty") and (accepted := await accept_host(here, command, deployment, slot)):
        return accepted
    reporting = (each.node for each in state.data_findings if each.slot == slot)
    nodes = (*reporting, *where(state, slot), *(each.node for each in state.active_promises.get(slot, ())))
    if not nodes:
        raise CommandError(ErrorCode.NOT_FOUND, f"no such slot {slot!r}", "'gary status --verbose' lists the replicas")
    if (node := next((each for each in nodes if each in here.cluster.alive), None)) is None:
        hint = "bring that host back; if it is lost for good, see 'gary release --help'"
        raise CommandError(ErrorCode.CONFLICT, f"cannot reach {names(nodes[0])}, which has the data of {slot}", hint)
    arguments = {"slot": slot, "empty": command.has_flag("empty")}
    return await forward(here, deployment, node, ops.ACCEPT_FINDINGS, arguments, "see 'gary status'")


async def _accept_low_memory(here: CommandedNode, command: Command, deployment: Deployment, slot: Slot) -> AcceptReply:
    """Let the slot, and those that run with it, start on their next host however little memory that has."""
    if command.has_flag("empty"):
        message = "cannot accept missing data and low memory at once"
        raise CommandError(ErrorCode.BAD_REQUEST, message, "use --empty and --low-memory in separate commands")
    state, draft = deployment.state, deployment.document.draft()
    records = [*filter(None, (waiver(state, each) for each in sorted({slot, *slots_on_same_host(state, slot)})))]
    if not records:
        message = f"cannot accept low memory for {slot}: it is small or has not run yet, so it never waits for that"
        raise CommandError(ErrorCode.CONFLICT, message, "'gary status' says why a replica does not start")
    for record in records:
        draft.record_memory(record)
    await save(here, command, deployment, draft)
    cause = f"{slot} may start on its next host even if that has too little free memory"
    here.events.tell("problem", f"accepted by an operator: {cause}", deployment=deployment.name, slot=slot)
    return _reply(here, slot, [(ProblemCode.WAITING_FOR_MEMORY, cause)])


async def accept_findings(here: CommandedNode, command: Command, deployment: Deployment) -> AcceptReply:
    gate, slot = deployment.data_gate, command["slot"]
    await gate.look()  # The data may be back, or may have gone since the operator read the status.
    services = services_of(deployment.state, [slot])
    accepted = gate.findings_about(services)
    gone = (each for each in accepted if each.code == ProblemCode.DATA_MISSING)
    missing = [each.cause for each in gone if not gate.has_other_files(each.name)]
    if missing and not command.has_flag("empty"):
        hint = "bring the data back, or add --empty to start the replica without it"
        raise CommandError(ErrorCode.REFUSED, f"cannot accept the data of {slot}: {listed(missing)}", hint)
    gate.accept(services)
    command.responder.has_acted = True
    await wait_for(here.persist, ())  # This follows the gate's own write, which a power cut must not undo.
    for each in accepted:
        here.events.tell("volumes", f"accepted by an operator: {each.cause}", deployment=deployment.name, slot=slot)
    return _reply(here, slot, [(each.code, each.cause) for each in accepted])


def _reply(here: CommandedNode, slot: Slot, accepted: list[tuple[str, str]]) -> AcceptReply:
    return {
        "slot": slot,
        "node": here.node,
        "node_name": here.cluster.display_name(here.node),
        "accepted": [{"code": str(code), "cause": cause} for code, cause in accepted],
    }
