"""Checks that a key has access now to the external secrets and shared networks that it adds to an application.

What a spec proves is not enough. A rollback brings back an admin's proofs, and a revoked key still knows a network's.
Nobody may add another application's domain or ingress port, and no key with the role ``deploy`` may change a route
whose domain or name another application has too.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import TYPE_CHECKING

from gary.core.commands.access.confinement import added_shared, describe_shared
from gary.core.commands.access.preview_limits import check_containers, replicas_in
from gary.core.commands.access.previews import owner_of
from gary.core.commands.command import Command
from gary.core.commands.deployment_lookup import held
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.node_names import listed
from gary.core.commands.peers import ask_each
from gary.core.commands.preconditions import not_held
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.state import State
from gary.core.deployments.networks.addresses import APPLICATION_ID_LENGTH
from gary.core.deployments.scheduling.placement import unmet_constraint
from gary.core.deployments.updates.holdings import HELD_HINT, held_host_ports, held_specs, outgoing_specs
from gary.core.volumes.data_users import SALT_SIZE_BYTES
from gary.core.volumes.path_search import salted_hash
from gary.model.errors import CommandError, ErrorCode
from gary.model.roles import Role
from gary.protocol import operations as ops
from gary.spec import Spec
from gary.spec.domains import declared_domains, domains_in
from gary.spec.routes import changed_claims, claims_of, domains_of
from gary.text.shell_commands import shell_command

if TYPE_CHECKING:
    from gary.protocol.replies.access import CheckGrantReply, SearchDomainsReply

ASKED_MAX = 3
ANSWER_WAIT_S = 3.0
_ALL_NODES, _ANY_NODE = "all nodes", "any node"


async def check_added(
    here: CommandedNode, command: Command | None, deployment: Deployment | None, state: State, spec: Spec
) -> None:
    """Raise ``CommandError`` unless the key that has signed ``command`` may use what ``spec`` adds to ``state``.

    An admin needs no grant, because it may have got the proof from a member's socket. It must not have lost one.
    Without a command, Gary makes the change by itself, and a preview is held to the limits of its key.
    """
    began_at, key = deployment and deployment.state.effective, command.operator if command else b""
    is_confined = command.is_confined if command else bool(state.creator)
    is_limited = bool(key) and not here.key_access.has_role(key, Role.DEPLOY)
    opens_none = state.drill or (command and command.operation in (ops.RUN, ops.RESOLVE_RUN))
    ports = {} if opens_none else _added_ports(here, state, spec)
    declared = {domain for each in spec.services for domain in declared_domains(each)} - domains_of(state.spec)
    changed = changed_claims(state.spec or Spec(spec.name, ()), spec) if is_confined else set()
    claims = changed | (set() if state.drill else declared)
    owner = owner_of(here, command, state, spec.name) if command else state.creator
    if creator := owner if is_confined else b"":
        claims |= domains_of(replace(spec, services=tuple(service for service in spec.services if service.replicas)))
    if changed:
        _check_no_owner_is_down(here)
    if ports or claims:
        await _check_free(here, spec.name, claims, ports, needs_all=bool(changed))
    elif not (is_limited or creator):
        return
    for name in added_shared(state.spec, spec) if is_limited else ():
        reply = await _ask(here, name, key)
        if reply.get("has_lost") is True or (is_confined and reply.get("may_use") is not True):
            hint = f"send the output of '{shell_command('gary key {}', name)}' to an admin, or deploy a file without it"
            raise CommandError(ErrorCode.REFUSED, f"the key {key.hex()} has no access to {describe_shared(name)}", hint)
    if creator and not opens_none and (more := replicas_in(spec) - replicas_in(state.spec)) > 0:
        await check_containers(here, creator, spec.name, more)
    current = deployment or here.deployments.get(here.enrolment.id_of(spec.name))
    if current is not None and (deployment is None or current.state.effective != began_at):
        message = f"cannot change {spec.name}: it has just been changed"
        raise CommandError(ErrorCode.CONFLICT, message, "nothing was changed; try again")


def _open_ports(here: CommandedNode, *specs: Spec) -> Iterator[tuple[str, str]]:
    """Yield each ingress port with its entry nodes. Without ``entries``, every node may become one."""
    for service in (each for spec in specs for each in spec.services if each.ingress and each.replicas):
        nodes = [_ALL_NODES]
        if service.entries:
            rooms = {m.node: here.cluster.room(m.node) for m in here.swim.members() if m.node not in here.cluster.left}
            nodes = [node for node, room in rooms.items() if room and not unmet_constraint(service.entries, room)]
        yield from ((f"{port.host}/{port.protocol}", node) for port in service.ingress for node in nodes)


def _host_ports(here: CommandedNode, state: State) -> Iterator[tuple[str, str]]:
    """Yield each port that a replica publishes on its own node, or would after a rollback, with that node."""
    for node in state.holders:
        yield from ((f"{port}/{protocol}", node) for port, protocol in held_host_ports(state, here.cluster.alive, node))
    for promise in (each for promises in state.active_promises.values() for each in promises):
        if service := state.versions.promised(promise):
            yield from ((f"{port.host}/{port.protocol}", promise.node) for port in service.fixed_ports)


def _added_ports(here: CommandedNode, state: State, new: Spec) -> dict[str, str]:
    """Map each use by another application that would clash, as ``answer_search`` names it, to the port of ``new``."""
    kept = set(_open_ports(here, state.spec, *outgoing_specs(state, here.cluster.alive)) if state.spec else ())
    return {
        f"{port} on {other}": port
        for port, node in _open_ports(here, new)
        if kept.isdisjoint([(port, node), (port, _ALL_NODES)])
        for other in ([_ANY_NODE] if node == _ALL_NODES else [node, _ALL_NODES])
    }


def _check_no_owner_is_down(here: CommandedNode) -> None:
    """Only its members know the domains of an application without containers."""
    if down := sorted({here.cluster.display_name(node) for nodes in here.losses.lost().values() for node in nodes}):
        message = f"cannot check which domains are in use: an application's nodes are all down ({listed(down)})"
        raise CommandError(ErrorCode.CONFLICT, message, "try again when one is back, or ask an admin to deploy")


async def _check_free(
    here: CommandedNode, name: str, claims: set[str], ports: dict[str, str], *, needs_all: bool
) -> None:
    """Ask all live nodes, because the proxy's network does not know the domains of an application without containers.

    ``claims``: see ``claims_of``. ``needs_all``: a node that does not answer is a reason to refuse.
    """
    salt = here.random_hex(SALT_SIZE_BYTES)
    sought = {salted_hash(salt, each): each for each in sorted({*claims, *ports}, key=lambda each: (" " in each, each))}
    own = salted_hash(salt, here.enrolment.id_of(name)[:APPLICATION_ID_LENGTH])
    arguments = {"salt": salt, "except": own, "digests": list(sought)}
    replies = await ask_each(here, sorted(here.cluster.alive), ops.SEARCH_DOMAINS, arguments, ANSWER_WAIT_S)
    for node, reply in sorted(replies.items()):
        if not isinstance(reply, CommandError) and isinstance(taken := reply.get("taken"), list):
            for found in (each for digest, each in sought.items() if digest in taken):
                raise _taken(found, ports)
        elif needs_all:
            message = f"cannot check which domains are in use: {here.cluster.display_name(node)} has not answered"
            raise CommandError(ErrorCode.CONFLICT, message, "nothing was changed; try again")


def _taken(found: str, ports: dict[str, str]) -> CommandError:
    """Of the claims, only a domain has no space."""
    if found in ports:
        what, hint = f"publish port {ports[found]}", "publish another port, or first stop that application"
    elif " " in found:
        what, hint = f"define the {found}", "give it another name"
    else:
        what = f"use the domain {found}"
        hint = (
            "use another domain, or first deploy that application without it; only an admin can change a shared route"
        )
    return CommandError(ErrorCode.NAME_TAKEN, f"cannot {what}: another application has it", f"{hint}. {HELD_HINT}")


async def answer_search(here: CommandedNode, command: Command) -> SearchDomainsReply:
    """Reply with the hashes of others' domains and ports. A network knows domains also while their nodes are down."""
    salt, used = command["salt"], set[tuple[str, str]]()
    for id, state in ((id, each.state) for id, each in here.deployments.items() if not each.state.drill):
        specs = held_specs(state, here.cluster.alive)
        used |= {(id[:APPLICATION_ID_LENGTH], name) for spec in specs for name in claims_of(spec)}
        for port, node in (*_open_ports(here, *specs), *_host_ports(here, state)):
            used |= {(id[:APPLICATION_ID_LENGTH], f"{port} on {each}") for each in (node, _ANY_NODE)}
        for guest in (each for each in state.guests if not state.is_gone(each.node)):
            labels = guest.routing.labels + guest.routing.service_labels if guest.routing else ()
            used |= {(guest.application_id, name) for name in domains_in(labels)}
    digests = {salted_hash(salt, name) for user, name in used if salted_hash(salt, user) != command["except"]}
    return {"taken": sorted(digests.intersection(command["digests"]))}


async def _ask(here: CommandedNode, name: str, key: bytes) -> CheckGrantReply:
    """Return the reply of a node that stores the secret or network ``name``. Nobody may use a missing one."""
    id = here.enrolment.id_of(name)
    holders = [here.node] if held(here, id) else list(here.cluster.responsible(id))
    cause, arguments = "no node that stores it is up", {"id": id, "key": key.hex()}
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
    may_use = key is not None and keys.may_deploy(key, state)
    return {"may_use": may_use, "has_lost": key in granted and not may_use}
