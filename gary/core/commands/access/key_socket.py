"""Answers the clients of the key socket, which gives no access of its own. They must sign their commands."""

from __future__ import annotations

from typing import TYPE_CHECKING

from gary.core.commands.command import Command
from gary.core.commands.deployment_lookup import (
    command_recipients,
    elsewhere_reply,
    find_deployment,
    locate,
    locate_others,
)
from gary.core.commands.deployment_lookup import holders as other_holders
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.replies.loss_json import unanswered
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import DeploymentId
from gary.protocol.operations import CLUSTER_KEYS, DEPLOYMENT_KEYS, Trait

if TYPE_CHECKING:
    from gary.protocol.replies.routing import HoldersReply, Location
    from gary.protocol.replies.status import PsReply


async def ps(here: CommandedNode, command: Command) -> PsReply:
    """Reply with the IDs and nodes of all deployments. The client asks each for its summary."""
    own = [_locate(here, id) for id, each in here.deployments.items() if each.state.effective is not None]
    places = own + locate_others(here)
    return {
        "deployments": [],
        "elsewhere": [place for place in places if place["holders"]],
        **unanswered(here, places),
    }


async def holders(here: CommandedNode, command: Command) -> HoldersReply:
    if (id := here.enrolment.id_of(command["app"])) in here.deployments:
        return elsewhere_reply(_locate(here, id))
    return await other_holders(here, command)


def redirection(here: CommandedNode, command: Command, app: str | None) -> CommandError:
    """Return the error that lists the nodes to which the client can send ``command`` with its signature."""
    operation = command.operation
    if app and Trait.WITHOUT_DEPLOYMENT not in operation.traits and operation.handler_for(DEPLOYMENT_KEYS):
        found = _locate(here, find_deployment(here, app).id)
    elif operation.handler_for(CLUSTER_KEYS):
        is_own = Trait.CHANGES_OWN_NODE in operation.traits and not command.arguments.get("node")
        is_for_this_node = is_own or Trait.WITHOUT_DEPLOYMENT in operation.traits
        signers = [] if is_for_this_node or here.standing.vouches else here.cluster.ca_key_holders()
        found = {"deployment": "", "holders": command_recipients(here, [here.node]) + command_recipients(here, signers)}
    else:
        message = f"cannot run {operation.name} through the key socket: it needs the agent's own socket"
        return CommandError(ErrorCode.REFUSED, message, f"run it as root on {here.settings.name}")
    message = "the key socket accepts only signed commands"
    return CommandError(ErrorCode.ELSEWHERE, message, "use the 'gary' CLI", found)


def _locate(here: CommandedNode, id: DeploymentId) -> Location:
    found = locate(here, id)
    return {**found, "holders": command_recipients(here, [here.node]) + found["holders"]}
