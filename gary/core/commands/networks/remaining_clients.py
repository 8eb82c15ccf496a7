"""Tells a member that drains a container whether this host may still send traffic to it."""

from __future__ import annotations

from typing import TYPE_CHECKING

from gary.core.commands.command import Command
from gary.core.commands.node_interface import CommandedNode
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.networks.host_networks import network_id
from gary.core.io.io_requests import FindClients

if TYPE_CHECKING:
    from gary.protocol.replies.networks import ClientsReply


async def answer(here: CommandedNode, command: Command, deployment: Deployment) -> ClientsReply:
    """Apply the deployment's state to the host's networks, and then look for clients. The asker has sent that state."""
    if not here.networks.are_on:
        return {"has_clients": False}
    await here.networks.refresh(deployment.id)
    networks = tuple(network_id(deployment.id, name) for name in deployment.network_state.network.own)
    return {"has_clients": bool(here.networks.failure) or await here.tasks.io(FindClients(networks))}
