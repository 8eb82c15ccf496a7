"""Handles the removal of an application, a shared network or an external secret."""

from __future__ import annotations

from typing import TYPE_CHECKING

from gary.core.commands.command import Command, save
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.node_names import counted
from gary.core.commands.preconditions import check_not_expelled
from gary.core.commands.replies import shared_resource_json
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.replication.replicated_groups import replicated_slots
from gary.core.deployments.volumes.data_places import newest_data, stored_data
from gary.core.deployments.volumes.layer_data import kept_databases
from gary.model.errors import CommandError, ErrorCode
from gary.spec.external import PREFIX

if TYPE_CHECKING:
    from gary.protocol.replies.deploy import KeptData, RemoveReply


async def remove(here: CommandedNode, command: Command, deployment: Deployment) -> RemoveReply:
    name, state = deployment.name, deployment.state
    if state.value is not None and (users := len(shared_resource_json.users(state, deployment.view()))):
        message = f"cannot remove secret {name.removeprefix(PREFIX)!r}: it is in use by {counted(users, 'application')}"
        hint = "'gary secret ls' lists the applications; remove them first, or deploy them without the secret"
        raise CommandError(ErrorCode.REFUSED, message, hint)
    check_not_expelled(here)
    if present := len(shared_resource_json.attached_containers(state, deployment.view())):
        message = f"cannot remove network {name!r}: it is in use by {counted(present, 'container')}"
        hint = "first remove the applications that use the network, or deploy them without it"
        raise CommandError(ErrorCode.REFUSED, message, hint)
    draft = deployment.document.draft()
    for instance in sorted(state.instances):
        draft.remove(instance)
    await save(here, command, deployment, draft)
    if state.drill is not None:
        return {"removed": name, "has_replicated_data": False, "data_hosts": [], "kept_data": []}
    homes = sorted({here.cluster.display_name(home.node) for home in stored_data(state).values()})
    kept: list[KeptData] = [
        {"node_name": here.cluster.display_name(node), "names": each} for node, each in newest_data(state).items()
    ]
    is_replicated = bool(replicated_slots(state))
    reply: RemoveReply = {"removed": name, "has_replicated_data": is_replicated, "data_hosts": homes, "kept_data": kept}
    deleted = [f"{each.program} in {each.directory} of {promise.slot}" for promise, each in kept_databases(state)]
    return {**reply, "deleted_data": deleted} if deleted else reply
