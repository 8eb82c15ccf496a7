"""Checks that a key has access now to the external secrets and shared networks that it adds to an application.

What a spec proves is not enough. A rollback brings back an admin's proofs, and a revoked key still knows a network's.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from gary.core.commands.access.confinement import added_domains, added_shared, describe_shared
from gary.core.commands.command import Command
from gary.core.commands.deployment_lookup import held
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.preconditions import not_held
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.state import State
from gary.model.errors import CommandError, ErrorCode
from gary.model.roles import Role
from gary.model.versions import release_of
from gary.protocol import operations as ops
from gary.spec import Spec
from gary.spec.domains import PROXY_NETWORK, domains_in
from gary.text.shell_commands import shell_command

if TYPE_CHECKING:
    from gary.protocol.replies.access import CheckGrantReply

ASKED_MAX = 3
ANSWER_WAIT_S = 3.0


async def check_added(here: CommandedNode, command: Command, deployment: Deployment | None, spec: Spec) -> None:
    """Raise ``CommandError`` unless the key that has signed ``command`` may use what ``spec`` adds.

    An admin needs no grant, because it may have got the proof from a member's socket. It must not have lost one.
    """
    state, key = State() if deployment is None else deployment.state, command.operator
    if here.key_access.has_role(key, Role.DEPLOY):
        return
    if command.is_confined and (domains := added_domains(state.spec, spec)):
        await _check_domains(here, key, spec.name, domains)
    for name in added_shared(state.spec, spec):
        reply = await _ask(here, name, key)
        if reply.get("has_lost") is True or (command.is_confined and reply.get("may_use") is not True):
            hint = f"send the output of '{shell_command('gary key {}', name)}' to an admin, or deploy a file without it"
            raise CommandError(ErrorCode.REFUSED, f"the key {key.hex()} has no access to {describe_shared(name)}", hint)
    current = deployment or here.deployments.get(here.enrolment.id_of(spec.name))
    if current is not None and (deployment is None or current.state.effective != state.effective):
        message = f"cannot change {spec.name}: it has just been changed"
        raise CommandError(ErrorCode.CONFLICT, message, "nothing was changed; try again")


async def _check_domains(here: CommandedNode, key: bytes, name: str, domains: list[str]) -> None:
    """The pattern of a preview's domains may also fit those of other applications."""
    reply = await _ask(here, PROXY_NETWORK, key, domains)
    if not isinstance(users := reply.get("users"), dict):
        message = f"cannot check who has the domain {domains[0]}: no node with Gary 0.18 stores the proxy's network"
        raise CommandError(ErrorCode.REFUSED, message, "ask an admin to run 'gary https', or to finish the upgrade")
    id = here.enrolment.id_of(name)
    for domain in (each for each in domains if not all(map(id.startswith, users.get(each, ())))):
        raise CommandError(ErrorCode.NAME_TAKEN, f"cannot use the domain {domain}: another application has it")


async def _ask(here: CommandedNode, name: str, key: bytes, domains: Sequence[str] = ()) -> CheckGrantReply:
    """Return the reply of a node that stores the secret or network ``name``. Nobody may use a missing one."""
    id = here.enrolment.id_of(name)
    holders = [here.node] if held(here, id) else list(here.cluster.responsible(id))
    holders.sort(key=lambda node: release_of(getattr(here.cluster.profile(node), "version", "")), reverse=True)
    cause, arguments = "no node that stores it is up", {"id": id, "key": key.hex(), "domains": list(domains)}
    for node in [node for node in holders if node in here.cluster.alive][:ASKED_MAX]:
        try:
            return await here.tasks.call(node, ops.CHECK_GRANT, arguments, ANSWER_WAIT_S)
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
    key = next((key for key in (*granted, *here.standing.ledger.operators) if key.hex() == command["key"]), None)
    may_use, users = key is not None and keys.may_deploy(key, state), dict[str, set[str]]()
    for guest in state.guests if may_use else ():
        domains = domains_in(guest.routing.labels + guest.routing.service_labels) if guest.routing else set()
        for domain in domains.intersection(command["domains"] or ()):
            users.setdefault(domain, set()).add(guest.application_id)
    by_domain = {domain: sorted(ids) for domain, ids in sorted(users.items())}
    return {"may_use": may_use, "has_lost": key in granted and not may_use, "users": by_domain}
