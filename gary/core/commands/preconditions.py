"""What has to be true before a command is carried out."""

from __future__ import annotations

from gary.core.commands.command import Command
from gary.core.commands.node import CommandedNode
from gary.core.deployments.deployment import Deployment
from gary.errors import CommandError, ErrorCode
from gary.identity import NodeId


def held_deployment(here: CommandedNode, command: Command) -> Deployment:
    """The deployment whose id the command gives. Raises ``CommandError`` if this node does not hold it."""
    deployment = here.deployments.get(command.text("deployment"))
    if deployment is None:
        raise not_held()
    return deployment


def is_peer(deployment: Deployment, node: NodeId) -> bool:
    """Whether ``node`` may know what the document says: the document lists its holders."""
    return node in deployment.state.holders


def not_held() -> CommandError:
    return CommandError(ErrorCode.NOT_FOUND, "this node does not hold that deployment")


def check_not_expelled(here: CommandedNode) -> None:
    """Raises ``CommandError`` if the node was expelled. What it writes would reach no other node."""
    if here.is_expelled:
        message = "this node was expelled from its cluster: nobody would hear of it"
        raise CommandError(ErrorCode.REFUSED, message, "give the command on another node")
