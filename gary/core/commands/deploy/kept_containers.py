"""Refuse a restart or a stop on hosts whose Gary cannot keep the containers."""

from __future__ import annotations

from collections.abc import Collection

from gary.core.commands.command import Command
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.node_names import listed
from gary.core.deployments.documents.state import State
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import NodeId, service_of
from gary.protocol import operations as ops
from gary.spec.restarts import keeps_containers


def check_containers_are_kept(here: CommandedNode, command: Command, state: State, names: Collection[str]) -> None:
    """Raise ``CommandError`` if an older Gary runs a replica of the services ``names``.

    It would ignore a restart, and remove the container at a stop. A host that is down never prevents a stop.
    """
    is_stop = command.operation is ops.STOP
    if not is_stop and (command.operation is not ops.RESTART or command["recreate"]):
        return
    nodes = {each.node for slot, own in state.active_promises.items() if service_of(slot) in names for each in own}
    reached = (node for node in nodes if node in here.cluster.alive or not (is_stop or state.is_gone(node)))
    if older := sorted(here.cluster.display_name(node) for node in reached if is_older(here, node)):
        message = f"cannot {command.operation.name} {state.name}: Gary on {listed(older)} is too old to keep containers"
        way = "run the command on such a host" if is_stop else "add --recreate"
        hint = f"upgrade Gary there; or {way}, which deletes the logs and the files outside the mounts"
        raise CommandError(ErrorCode.REFUSED, message, hint)


def is_older(here: CommandedNode, node: NodeId) -> bool:
    profile = here.cluster.profile(node)
    return profile is not None and not keeps_containers(profile.version)
