"""Issues the tickets for ``gary exec``, ``gary cp`` and ``gary port-forward``. The transfer worker moves the bytes.

Any member finds the replica, and the node that runs it issues the ticket. A ticket starts nothing, so a client may ask
another member after an error without running a command twice.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from gary.core.commands.command import Command, Json, failing_as
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.node_names import listed
from gary.core.commands.peers import forward
from gary.core.commands.preconditions import check_is_application, engine_trouble, wait_for_first_listing
from gary.core.commands.slot_names import find_slot
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.promises import Promise, PromiseState
from gary.core.host.host_policy import Access
from gary.core.images.io_requests import OfferContainer
from gary.core.images.tickets import TicketOwner
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import Slot, service_of, slot_order
from gary.protocol import operations as ops
from gary.runtime.base import Container, ContainerState
from gary.spec import RuntimeName
from gary.text.shell_commands import shell_command
from gary.transfer.base import StreamKind

if TYPE_CHECKING:
    from gary.protocol.replies.containers import ContainerTicketReply

_ACTIONS = {
    StreamKind.EXEC: "ran a command in",
    StreamKind.COPY: "copied files to or from",
    StreamKind.FORWARD: "forwarded ports to",
}


async def request_ticket(here: CommandedNode, command: Command, deployment: Deployment) -> ContainerTicketReply:
    """Reply with a ticket for the replica ``slot``, or for the first one if ``slot`` is only a service."""
    check_is_application(deployment)
    kind, promise = _kind(command), find_replica(here, deployment, command["slot"])
    arguments: Json = {"slot": promise.slot, "kind": kind.value, "privileged": command.has_flag("privileged")}
    arguments |= {"operator": command.operator, "relay": command.asker}
    return await forward(here, deployment, promise.node, ops.CONTAINER_TICKET, arguments, _see(deployment))


def forwarded_owner(command: Command) -> TicketOwner:
    """Return whose access a ticket depends on, given a member's request with an ``operator`` and its ``relay``."""
    match command.arguments:
        case {"operator": bytes(operator), "relay": str(relay)} if operator and relay:
            return TicketOwner(relay, operator, command.asker)
    return TicketOwner(command.asker, b"")


async def offer(here: CommandedNode, command: Command, deployment: Deployment) -> ContainerTicketReply:
    """Reply with a ticket for one stream to a local container, and log who got it."""
    slot, kind, is_privileged, owner = command["slot"], _kind(command), command["privileged"], forwarded_owner(command)
    await wait_for_first_listing(here)
    name, container = here.settings.name, running_container(here, deployment, slot)
    if here.engines.runtime_of(container.id) == RuntimeName.PROCESS:
        message = f"{slot} is a plain process on {name}, not a container"
        raise CommandError(ErrorCode.REFUSED, message, f"log in to {name} to reach its files and ports")
    if is_privileged and (forbidden := list(filter(here.settings.policy.forbids, (Access.PRIVILEGED, Access.DEVICES)))):
        message = f"cannot run a privileged command in {slot}: {name} declines {forbidden[0]}"
        raise CommandError(ErrorCode.REFUSED, message, "run the command without --privileged")
    if owner.node and not here.supply.tickets.has_access(deployment.id, owner):
        message = f"{name}, which runs {slot}, does not know that you have access to {deployment.name!r}"
        raise CommandError(ErrorCode.REFUSED, message, "if it was granted just now, try again")
    owner_id = here.supply.tickets.register(deployment.id, owner)
    with failing_as(ErrorCode.CONFLICT, f"cannot reach {slot}: ", _see(deployment)):
        ticket = await here.tasks.io(OfferContainer(deployment.id, container.id, kind, is_privileged, owner_id))
    action = "ran a privileged command in" if is_privileged and kind is StreamKind.EXEC else _ACTIONS[kind]
    here.events.tell(
        kind.value, f"{describe_owner(here, owner)} {action} {slot}", deployment=deployment.name, slot=slot
    )
    return {**ticket.to_json(), "node": here.node, "node_name": name, "slot": slot}


def running_container(here: CommandedNode, deployment: Deployment, slot: Slot) -> Container:
    of_slot = (container for container in here.engines.containers(deployment.id) if container.labels.slot == slot)
    running = [container for container in of_slot if container.state is ContainerState.RUNNING]
    if not running:
        trouble = engine_trouble(here, deployment.state, slot)
        message = (
            f"cannot reach {slot}: {trouble}" if trouble else f"{slot} has no running container on {here.settings.name}"
        )
        raise CommandError(ErrorCode.CONFLICT, message, _see(deployment))
    return max(running, key=lambda container: (not here.engines.is_being_stopped(container), container.started_at_s))


def find_replica(here: CommandedNode, deployment: Deployment, wanted: str) -> Promise:
    """Return the promise of the replica that a user means. Of a service's replicas, the first healthy one is taken."""
    state, (service, _, replica) = deployment.state, wanted.partition("/")
    if replica:
        slots = [find_slot(state, deployment.view(), here.cluster.display_name, service, replica)]
    else:
        slots = sorted((slot for slot in state.active_promises if service_of(slot) == service), key=slot_order)
    if not slots and service not in state.services:
        hint = f"the services of {state.name} are {listed(sorted(state.services))}"
        raise CommandError(ErrorCode.NOT_FOUND, f"no such service {service!r}", hint)
    promises = (promise for slot in slots for promise in state.active_promises.get(slot, ()))
    reachable = [promise for promise in promises if promise.node in here.cluster.alive]
    if not reachable:
        raise CommandError(ErrorCode.UNAVAILABLE, f"{wanted} is not running on any reachable node", _see(deployment))
    return min(reachable, key=lambda promise: promise.state is not PromiseState.HEALTHY)


def _kind(command: Command) -> StreamKind:
    kind = command["kind"]
    if kind not in _ACTIONS:
        raise CommandError(ErrorCode.BAD_REQUEST, f"invalid kind {kind!r}: expected one of {', '.join(_ACTIONS)}")
    return StreamKind(kind)


def describe_owner(here: CommandedNode, owner: TicketOwner) -> str:
    host = here.cluster.display_name(owner.node or here.node)
    return f"the key {owner.operator.hex()} on {host}" if owner.operator else f"a user of the socket on {host}"


def _see(deployment: Deployment) -> str:
    return f"see '{shell_command('gary status {}', deployment.name)}'"
