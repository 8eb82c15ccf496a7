"""Checks that a key has access now to the external secrets and shared networks that it adds to an application.

What a spec proves is not enough. A rollback brings back an admin's proofs, and a revoked key still knows a network's.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from gary.core.commands.access.confinement import added_shared, describe_shared
from gary.core.commands.command import Command
from gary.core.commands.deployment_lookup import held
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.preconditions import not_held
from gary.core.deployments.deployment import Deployment
from gary.model.errors import CommandError, ErrorCode
from gary.model.roles import Role
from gary.protocol import operations as ops
from gary.spec import Spec
from gary.text.shell_commands import shell_command

if TYPE_CHECKING:
    from gary.protocol.replies.access import CheckGrantReply

ASKED_MAX = 3
ANSWER_WAIT_S = 3.0


async def check_added(here: CommandedNode, command: Command, deployment: Deployment, spec: Spec) -> None:
    """Raise ``CommandError`` unless the key that has signed ``command`` may use what ``spec`` adds.

    An admin needs no grant, because it may have got the proof from a member's socket. It must not have lost one.
    """
    state, key = deployment.state, command.operator
    if here.key_access.has_role(key, Role.DEPLOY):
        return
    for name in added_shared(state.spec, spec):
        reply = await _ask(here, name, key)
        if reply.get("has_lost") is True or (command.is_confined and reply.get("may_use") is not True):
            hint = f"send the output of '{shell_command('gary key {}', name)}' to an admin, or deploy a file without it"
            raise CommandError(ErrorCode.REFUSED, f"the key {key.hex()} has no access to {describe_shared(name)}", hint)
    if deployment.state.effective != state.effective:
        message = f"cannot change {deployment.name}: it has just been changed"
        raise CommandError(ErrorCode.CONFLICT, message, "nothing was changed; try again")


async def _ask(here: CommandedNode, name: str, key: bytes) -> CheckGrantReply:
    """Return the reply of a node that stores the secret or network ``name``. Nobody may use a missing one."""
    id = here.enrolment.id_of(name)
    holders = [here.node] if held(here, id) else list(here.cluster.responsible(id))
    cause = "no node that stores it is up"
    for node in [node for node in holders if node in here.cluster.alive][:ASKED_MAX]:
        try:
            return await here.tasks.call(node, ops.CHECK_GRANT, {"id": id, "key": key.hex()}, ANSWER_WAIT_S)
        except CommandError as error:
            cause = f"{here.cluster.display_name(node)}: {error.message}"
    if holders:
        message = f"cannot check the key's access to {describe_shared(name)}: {cause}"
        raise CommandError(ErrorCode.CONFLICT, message, "nothing was changed; try again when that node is up")
    return {"may_use": False, "has_lost": False}


async def answer(here: CommandedNode, command: Command) -> CheckGrantReply:
    if (deployment := held(here, command["id"])) is None:
        raise not_held()
    state, keys = deployment.state, here.key_access
    granted = (*(key for _, key in state.grants), *keys.all_cluster_deployers())
    key = next((key for key in granted if key.hex() == command["key"]), None)
    may_use = key is not None and keys.may_deploy(key, state)
    return {"may_use": may_use, "has_lost": key is not None and not may_use}
