"""Checks that several commands run first: this node holds the deployment, and has not been expelled."""

from __future__ import annotations

from gary.core.commands.node_interface import CommandedNode
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.state import State
from gary.errors import CommandError, ErrorCode
from gary.identity import NodeId


def is_peer(deployment: Deployment, node: NodeId) -> bool:
    """Whether ``node`` is listed as a member of the deployment, and so may read its spec and state."""
    return node in deployment.state.holders


def may_view(here: CommandedNode, operator: object, state: State) -> bool:
    """Whether the key ``operator`` may see the deployment. A command without a key may."""
    return not operator or (isinstance(operator, bytes) and here.key_access.grant(operator, state) is not None)


def not_held() -> CommandError:
    return CommandError(ErrorCode.NOT_FOUND, "this node is not a member of that deployment")


def check_not_expelled(here: CommandedNode) -> None:
    """Raise ``CommandError`` if this node was expelled from the cluster, so that no node would get its changes."""
    if here.is_expelled:
        message = "this node was expelled from its cluster, so the change would not reach any other node"
        raise CommandError(ErrorCode.REFUSED, message, "run the command on another node")


def check_is_application(deployment: Deployment) -> None:
    """Raise ``CommandError`` if the deployment is a shared network or an external secret."""
    if deployment.state.is_shared_resource:
        kind = "a network" if deployment.state.is_network else "a secret"
        message = f"{deployment.name!r} is {kind}, not an application"
        raise CommandError(ErrorCode.CONFLICT, message, "'gary ps' lists the applications")
