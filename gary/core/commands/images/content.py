"""Reports which images and files of a deployment this node has to the peers that download them."""

from __future__ import annotations

from typing import TYPE_CHECKING

from gary.core.commands.command import Command
from gary.core.commands.node_interface import CommandedNode
from gary.core.deployments.deployment import Deployment
from gary.core.images.io_requests import IssueTicket
from gary.core.images.tickets import TicketOwner
from gary.core.tasks import Future, wait_for
from gary.model.errors import CommandError, ErrorCode

if TYPE_CHECKING:
    from gary.protocol.replies.images import ContentHoldingsReply, ContentTicketReply
    from gary.protocol.replies.replication import SnapshotTicketReply


async def holdings(here: CommandedNode, command: Command, deployment: Deployment) -> ContentHoldingsReply:
    """Reply with the local state of each image or file in ``keys`` that the deployment's document refers to."""
    content = here.supply.content_of(deployment.id)
    if command["recount"]:
        content.recount_copies()
    items = {key: item for key, item in content.items.items() if key in command["keys"]}
    await here.tasks.all_of({key: wait_for(item.refresh) for key, item in items.items()})
    return {key: item.holding.value for key, item in items.items()}


async def ticket(here: CommandedNode, command: Command, deployment: Deployment) -> ContentTicketReply:
    """Reply with a ticket that lets the requesting peer download one image or file from this node."""
    item = here.supply.content_of(deployment.id).items.get(command["key"])
    if item is None or not item.can_be_fetched:
        raise CommandError(ErrorCode.NOT_FOUND, "this node does not have the requested image or file")
    before, owner = (
        item.enqueue(command.asker),
        here.supply.tickets.register(deployment.id, TicketOwner(command.asker, b"")),
    )
    issued = await here.tasks.io(IssueTicket(deployment.id, (item.content,), owner=owner))
    await wait_for(item.after_search)
    return {**issued.to_json(), "after": before}


async def snapshot_ticket(here: CommandedNode, command: Command, deployment: Deployment) -> SnapshotTicketReply:
    """Reply with a ticket that lets the requesting peer pull a snapshot of replicated data."""
    group = here.replicator.groups(deployment.id).get(command["group"])
    offer: Future[SnapshotTicketReply] = Future()
    if group is None:
        raise CommandError(ErrorCode.NOT_FOUND, "it has no such replicated data")
    owner = here.supply.tickets.register(deployment.id, TicketOwner(command.asker, b""))
    group.transfers.offer(
        command.asker,
        command["name"],
        command["held"],
        owner,
        lambda t, more: offer.set({**t.to_json(), **more}),
        offer.fail,
    )
    return await offer
