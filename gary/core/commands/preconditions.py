"""Checks that several commands run first: this node holds the deployment, and has not been expelled."""

from __future__ import annotations

from gary.core.access.trust.hold_texts import HOLD_OVERRIDE, ON_HOLD
from gary.core.commands.node_interface import CommandedNode
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.document_sync import BOOT_GRACE_S
from gary.core.deployments.documents.state import State
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import NodeId, Slot, service_of
from gary.model.versions import UPGRADE_THAT_NODE, too_old

FIRST_LISTING_WAIT_S = 2.0
SYNC_WAIT_S = 2 * BOOT_GRACE_S
_POLL_S = 0.1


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


def check_not_on_hold(here: CommandedNode, action: str) -> None:
    """Raise ``CommandError`` if this node is on hold, so that its documents and data may be outdated."""
    if here.is_on_hold:
        raise CommandError(ErrorCode.REFUSED, f"cannot {action}: {ON_HOLD}", f"use another node; {HOLD_OVERRIDE}")


def check_no_member_is_refused(here: CommandedNode, deployment: Deployment) -> None:
    """Raise ``CommandError`` if a member has another data format, so that it would not learn of a change."""
    for node, version in here.cluster.refused_members(deployment.state).items():
        message = f"cannot change {deployment.name}: {too_old(here.cluster.display_name(node), version)}"
        raise CommandError(ErrorCode.REFUSED, message, UPGRADE_THAT_NODE)


async def wait_for_first_listing(here: CommandedNode) -> None:
    """An agent that has just started does not know yet which containers run."""
    engines, until = here.engines, here.clock.now + FIRST_LISTING_WAIT_S
    while any(map(engines.is_awaited, engines.names)) and here.clock.now < until:
        await here.tasks.sleep(_POLL_S)


async def wait_for_sync(here: CommandedNode, deployment: Deployment) -> None:
    """An agent that has just started has not received the members' changes yet, and concurrent ones are not merged yet.

    Raises ``CommandError``.
    """
    until = here.clock.now + SYNC_WAIT_S
    while (not deployment.sync.is_synced_with_all or len(deployment.state.heads) > 1) and here.clock.now < until:
        await here.tasks.sleep(_POLL_S)
        if here.deployments.get(deployment.id) is not deployment or deployment.state.is_removed:
            message = f"{deployment.name} was removed from this node while the node caught up with the others"
            raise CommandError(ErrorCode.UNAVAILABLE, message, "nothing was changed; try again")


def engine_trouble(here: CommandedNode, state: State, slot: Slot) -> str:
    """Return why this node cannot see the container of ``slot``, or an empty string."""
    service = state.services.get(service_of(slot))
    runtime = None if service is None else here.engines.runtime_for(service)
    return f"the {runtime} engine on {here.settings.name} is not responding" if runtime in here.engines.away() else ""


def check_is_application(deployment: Deployment) -> None:
    """Raise ``CommandError`` if the deployment is a shared network or an external secret."""
    if deployment.state.is_shared_resource:
        kind = "a network" if deployment.state.is_network else "a secret"
        message = f"{deployment.name!r} is {kind}, not an application"
        raise CommandError(ErrorCode.CONFLICT, message, "'gary ps' lists the applications")
