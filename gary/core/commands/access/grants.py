"""Handles ``gary grant``, which gives an operator's key a role for a deployment or the cluster, or revokes it.

Also handles the handshake in which a node proves to an operator that it stores the deployment.
"""

from __future__ import annotations

import math
import re
from collections.abc import Callable
from dataclasses import fields, replace
from typing import TYPE_CHECKING, Any

from gary.core.access.trust.credentials import BadCredential, Credential, read_credential, read_key
from gary.core.access.trust.ledger_entries import (
    ClusterGrant,
    KeyGrant,
    OperatorAdmission,
    PatternGrant,
    Revocation,
    ban_id,
    grant_id,
)
from gary.core.access.trust.ledger_sync import require_room
from gary.core.commands.access.trust import require_ca_key
from gary.core.commands.command import Command
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.preconditions import check_not_expelled
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.state import State
from gary.core.tasks import Future, wait_for
from gary.model.errors import CommandError, ErrorCode
from gary.model.preview_limits import MEMORY_MIB_MIN, PreviewLimits
from gary.model.roles import Role
from gary.protocol import operations as ops

if TYPE_CHECKING:
    from gary.protocol.replies.access import AdmitReply, GrantReply
    from gary.protocol.replies.routing import HelloReply

OPERATORS_MAX = 64
GRANTS_MAX = 256
"""The most keys that can ever be granted. Revoked keys count too: they are stored until the deployment is removed."""
SPREAD_S = 60.0
"""How long a revocation is sent again to members that have not confirmed it. The periodic sync continues after that."""
LIFETIME_S_MAX = 100 * 366 * 86_400
DOMAINS_MAX = 32
_NONCE_SIZE_BYTES = 8
_PATTERN = re.compile(r"[a-z0-9][a-z0-9_-]*\*[a-z0-9_-]*")
_DOMAIN_PATTERN = re.compile(r"([a-z0-9-]*\*[a-z0-9-]*\.)?([a-z0-9-]+\.)+[a-z0-9-]+")


async def grant(here: CommandedNode, command: Command, deployment: Deployment) -> GrantReply:
    state = deployment.state
    assert state.effective is not None
    check_not_expelled(here)
    now, draft, is_granted = here.clock.now, deployment.document.draft(), not command.has_flag("revoke")
    key = _key(command["operator"])
    answer: GrantReply = {"name": deployment.name, "operator": key.hex(), "granted": is_granted}
    # Each instance of a deployment that was created twice has its own entry for the key.
    instances = {instance for instance, known in state.grants if known == key} - state.removed
    if is_granted:
        credential, (role, expires_s) = parse_credential(command), _terms(here, command, state)
        _check_not_banned(here, key)
        _check_grant_limits(deployment, key)
        name = _name(here, command, key, state)
        for instance in sorted({*instances, state.effective.instance}):
            is_creator = (earlier := state.grants.get((instance, key))) is not None and earlier.is_creator
            draft.grant(instance, key, credential.watchword, role, expires_s, is_creator=is_creator, name=name)
        answer |= {"role": str(role), "expires_at": expires_s or None}
    else:
        _check_can_revoke(command, deployment, key)
        for instance in sorted(instances):
            ended = state.grants[instance, key]
            draft.revoke(instance, key, ended.role, is_creator=ended.is_creator)
    command.responder.has_acted, saved = True, Future[float]()
    change = deployment.write(draft, now, saved.set)
    message = f"granted the key {key.hex()} the role {role}" if is_granted else f"revoked the key {key.hex()}"
    here.events.tell("grant", message, deployment=deployment.name)
    if instances:  # Any member may be serving the key, so sync every second until all live ones have the change.
        here.tasks.timeout(deployment.sync.durable(change, lambda: 1 + len(deployment.peers.live())), SPREAD_S)
    deployment.evaluate(now)
    await saved
    if (wider := here.key_access.grant(key)) is not None and not (is_granted and role >= wider.role):
        answer["warnings"] = [f"the key still has the role {wider.role} for the whole cluster"]
    return answer


async def admit(here: CommandedNode, command: Command) -> AdmitReply:
    """Let a key manage the nodes, for ever. That gives it no access to applications."""
    require_ca_key(here)
    key, at_s = _key(command["key"]), int(here.clock.wall_s())
    _check_not_banned(here, key)
    if not here.key_access.manages_nodes(command.operator):
        _check_own_grant_lasts(here, command, None, 0)
    if not here.key_access.manages_nodes(key):
        known = {signed.statement for signed in here.standing.ledger.statements}
        while (admission := OperatorAdmission(key, here.node, at_s)) in known:
            at_s += 1  # An equal admission was revoked within this second.
        await wait_for(here.trust.ledger_sync.state, admission)
    return {"admitted": key.hex()}


async def grant_cluster(here: CommandedNode, command: Command) -> GrantReply:
    """Replace all of a key's grants for the cluster by one with a role, or with ``revoke`` by none."""
    return await _replace_grants(here, command, "", ClusterGrant)


async def grant_pattern(here: CommandedNode, command: Command) -> GrantReply:
    """Replace a key's grant for a pattern of application names, or with ``revoke`` end it."""
    pattern, domains = command["pattern"], tuple(dict.fromkeys(map(_domain_pattern, command["domains"] or ())))
    if not _PATTERN.fullmatch(pattern):
        message = f"invalid pattern {pattern!r}: expected the beginning of a name and one *, such as shop-pr-*"
        raise CommandError(ErrorCode.BAD_REQUEST, message)
    if len(domains) > DOMAINS_MAX:
        raise CommandError(ErrorCode.BAD_REQUEST, f"invalid grant: it has more than {DOMAINS_MAX} domains")
    limits = _chosen_limits(command)

    def statement(key: bytes, watchword: bytes, role: Role, *more: Any) -> PatternGrant:
        return replace(PatternGrant(key, watchword, pattern, domains, *more), limits=limits)

    command = replace(command, arguments={**command.arguments, "role": str(PatternGrant.role)})
    return await _replace_grants(here, command, pattern, statement)


def _chosen_limits(command: Command) -> PreviewLimits | None:
    given = {each.name: command[f"max_{each.name}"] for each in fields(PreviewLimits)}
    chosen = {name: value for name, value in given.items() if value is not None}
    limits = PreviewLimits(**chosen)
    if not (limits.containers and limits.processes and limits.memory_mib >= MEMORY_MIB_MIN):
        message = f"invalid limits: expected at least one container, one process and {MEMORY_MIB_MIN} MiB of memory"
        raise CommandError(ErrorCode.BAD_REQUEST, message)
    return limits if chosen else None


def _domain_pattern(written: str) -> str:
    if len(written) > 253 or not _DOMAIN_PATTERN.fullmatch(written.lower()):
        expected = "a name with at most one * in its first part, such as *.preview.example.com"
        raise CommandError(ErrorCode.BAD_REQUEST, f"invalid domain {written[:64]!r}: expected {expected}")
    return written.lower()


async def _replace_grants(
    here: CommandedNode, command: Command, pattern: str, statement: Callable[..., ClusterGrant | PatternGrant]
) -> GrantReply:
    """``pattern`` is empty for the cluster. ``statement`` takes the fields of a ``ClusterGrant``."""
    require_ca_key(here)
    key, at_s = _key(command["operator"]), int(here.clock.wall_s())
    own = here.standing.ledger.operators.get(key, ())
    earlier = [each for each in own if (each.pattern if isinstance(each, PatternGrant) else "") == pattern]
    answer: GrantReply = {"operator": key.hex(), "granted": not command["revoke"]}
    statements: list[Revocation | KeyGrant] = []
    if earlier:
        statements.append(Revocation(key, tuple(map(grant_id, earlier)), here.node, at_s))
    if not command["revoke"]:
        watchword, (role, expires_s) = parse_credential(command).watchword, _terms(here, command, None)
        _check_not_banned(here, key)
        nonce = here.random_bytes(_NONCE_SIZE_BYTES)
        granted = statement(key, watchword, role, expires_s, here.node, at_s, nonce)
        statements.append(replace(granted, name=_name(here, command, key, None)))
        answer |= {"role": str(role), "expires_at": expires_s or None}
    elif not earlier:
        message = f"cannot revoke the key {key.hex()}: it is not authorized for {pattern or 'the cluster'}"
        raise CommandError(ErrorCode.NOT_FOUND, message, "'gary grant --list' lists the authorized keys")
    require_room(here.standing.ledger, statements[-1], len(statements))
    signed = [here.standing.sign(each) for each in statements]
    command.responder.has_acted = True
    await wait_for(here.trust.ledger_sync.publish, signed)
    return answer


async def revoke_key(here: CommandedNode, command: Command) -> GrantReply:
    """End all of a key's access for ever, also to deployments that this node does not know."""
    require_ca_key(here)
    key, ledger = _key(command["operator"]), here.standing.ledger
    if key == command.operator:
        hint = "use another admin's key, or run the command on a node"
        raise CommandError(ErrorCode.REFUSED, "cannot revoke a key everywhere with that key itself", hint)
    if key not in ledger.banned:
        ids, command.responder.has_acted = (*map(grant_id, ledger.operators.get(key, ())), ban_id(key)), True
        await wait_for(here.trust.ledger_sync.state, Revocation(key, ids, here.node, int(here.clock.wall_s())))
    return {"operator": key.hex(), "granted": False, "warnings": []}


def _check_not_banned(here: CommandedNode, key: bytes) -> None:
    if key in here.standing.ledger.banned:
        hint = "its owner needs a new key: move their operator.key away, and run 'gary key' again"
        raise CommandError(ErrorCode.REFUSED, f"cannot grant the key {key.hex()}: it was revoked everywhere", hint)


def _name(here: CommandedNode, command: Command, key: bytes, state: State | None) -> str:
    """A new grant keeps the key's name, unless it has another."""
    given = command["name"] if command.operation is not ops.GRANT else None
    return given or here.key_access.name_of(key, state)


def _terms(here: CommandedNode, command: Command, state: State | None) -> tuple[Role, int]:
    """Return the role and the expiry to grant. Raises ``CommandError`` if the granting key expires earlier."""
    name, lifetime_s = command.arguments.get("role") or "admin", command.arguments.get("expires_s") or 0
    role = next((role for role in Role if str(role) == name), None)
    if role is None:
        raise CommandError(ErrorCode.BAD_REQUEST, f"invalid role {name!r:.64}: expected view, deploy or admin")
    if not isinstance(lifetime_s, int) or not 0 <= lifetime_s <= LIFETIME_S_MAX:
        raise CommandError(ErrorCode.BAD_REQUEST, "invalid expiry: must be at most 100 years from now")
    expires_s = lifetime_s and math.ceil(here.clock.wall_s()) + lifetime_s
    _check_own_grant_lasts(here, command, state, expires_s)
    return role, expires_s


def _check_own_grant_lasts(here: CommandedNode, command: Command, state: State | None, expires_s: int) -> None:
    own = here.key_access.grant(command.operator, state)
    if own is not None and own.expires_s and not 0 < expires_s <= own.expires_s:
        minutes = int(own.expires_s - here.clock.wall_s()) // 60
        left = f"{minutes // 1440}d" if minutes >= 1440 else f"{minutes}m"
        message = "cannot grant access that lasts longer than your own"
        raise CommandError(ErrorCode.REFUSED, message, f"add --role and --expires; you have {left} left")


def _check_can_revoke(command: Command, deployment: Deployment, key: bytes) -> None:
    operators = deployment.state.operators
    if key not in operators:
        message = f"cannot revoke the key {key.hex()}: it is not authorized for {deployment.name!r}"
        raise CommandError(ErrorCode.NOT_FOUND, message, "'gary grant --list' lists the authorized keys")
    if key == command.operator and [each for each in operators if operators[each].role is Role.ADMIN] == [key]:
        message = f"cannot revoke the key {key.hex()}: it is the only key with the role admin for {deployment.name!r}"
        hint = "grant another key first, or run the command on a node that is a member of the deployment"
        raise CommandError(ErrorCode.REFUSED, message, hint)


async def hello(here: CommandedNode, command: Command, deployment: Deployment) -> HelloReply:
    """Prove to an operator that this node stores the deployment, by replying with their verification secret.

    The operator sends further commands only after this handshake.
    """
    best = here.key_access.grant(command.operator, deployment.state)
    assert best is not None
    answer: HelloReply = {"name": deployment.name, "watchword": best.watchword}
    return answer if (drill := deployment.state.drill) is None else {**answer, "drill_of": drill.original}


def _check_grant_limits(deployment: Deployment, key: bytes) -> None:
    state = deployment.state
    known = {operator for _, operator in state.grants}
    if key not in state.operators and (len(state.operators) >= OPERATORS_MAX or len(known | {key}) > GRANTS_MAX):
        message = (
            f"cannot grant another key: {deployment.name!r} has {len(state.operators)} operators, and "
            f"{len(known)} keys have been granted in total"
        )
        hint = (
            f"the limits are {OPERATORS_MAX} operators and {GRANTS_MAX} keys in total, including revoked ones; "
            "several people can share one key, but it can then be revoked only for all of them"
        )
        raise CommandError(ErrorCode.REFUSED, message, hint)


def parse_credential(command: Command) -> Credential:
    """Parse the operator's public key and verification secret in the command. Raises ``CommandError`` if invalid."""
    try:
        return read_credential(command["operator"])
    except BadCredential as error:
        hint = "ask the key's owner for the output of 'gary key APP', or of 'gary key --cluster'"
        raise CommandError(ErrorCode.BAD_REQUEST, str(error), hint) from error


def _key(text: str) -> bytes:
    try:
        return read_key(text)
    except BadCredential as error:
        raise CommandError(
            ErrorCode.BAD_REQUEST,
            str(error),
            "'gary key' prints your key, and 'gary grant --list' lists those of others",
        ) from error
