"""Answer a member's request for a ticket to pull a snapshot."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import asdict

from gary.core.commands.command import Command
from gary.core.commands.node_interface import CommandedNode
from gary.core.content.tickets import TicketOwner
from gary.core.deployments.deployment import Deployment
from gary.errors import CommandError, ErrorCode
from gary.transfer.base import Ticket


def offer_snapshot(here: CommandedNode, command: Command, deployment: Deployment) -> None:
    group, held = here.replicator.groups(deployment.id).get(command.text("group")), command.arguments.get("held")
    if group is None or not isinstance(held, list | tuple):
        raise CommandError(ErrorCode.NOT_FOUND, "it has no such replicated data")

    def offered(ticket: Ticket, details: Mapping[str, object]) -> None:
        command.responder.end({**asdict(ticket), **details})

    def failed(reason: str) -> None:
        command.responder.fail(CommandError(ErrorCode.UNAVAILABLE, reason))

    owner = here.supply.tickets.register(deployment.id, TicketOwner(command.asker, b""))
    group.transfers.offer(command.asker, command.text("name"), held, owner, offered, failed)
