"""Handles ``gary grant``, which lets an operator's key manage a deployment from any node.

Also handles the handshake in which a node proves to an operator that it stores the deployment.
"""

from __future__ import annotations

from gary.core.commands.command import Command, Json
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.preconditions import check_not_expelled
from gary.core.deployments.deployment import Deployment
from gary.core.tasks import Future
from gary.core.trust.credentials import BadCredential, Credential, read_credential, read_key
from gary.errors import CommandError, ErrorCode

OPERATORS_MAX = 64
GRANTS_MAX = 256
"""The most keys that can ever be granted. Revoked keys count too: they are stored until the deployment is removed."""
SPREAD_S = 60.0
"""How long a revocation is sent again to members that have not confirmed it. The periodic sync continues after that."""


async def grant(here: CommandedNode, command: Command, deployment: Deployment) -> Json:
    state = deployment.state
    assert state.effective is not None
    check_not_expelled(here)
    now, draft, instance = here.clock.now, deployment.document.draft(), state.effective.instance
    if command.has_flag("revoke"):
        key = _key(command["operator"])
        _check_can_revoke(command, deployment, key)
        for granted_in, operator in state.grants:
            if operator == key and granted_in not in state.removed:
                draft.revoke(granted_in, key)
    else:
        credential = parse_credential(command)
        key = credential.key
        _check_grant_limits(deployment, key)
        draft.grant(instance, key, credential.watchword)
    command.responder.has_acted, saved = True, Future[float]()
    change, is_granted = deployment.write(draft, now, saved.set), not command["revoke"]
    here.events.tell(
        "grant", f"{'granted' if is_granted else 'revoked'} the key {key.hex()}", deployment=deployment.name
    )
    if not is_granted:  # Any member may be serving the key, so sync every second until all live ones have the change.
        replication = deployment.replication
        here.tasks.timeout(replication.durable(change, lambda: 1 + len(replication.live_peers())), SPREAD_S)
    deployment.evaluate(now)
    await saved
    return {"name": deployment.name, "operator": key.hex(), "granted": is_granted}


def _check_can_revoke(command: Command, deployment: Deployment, key: bytes) -> None:
    operators = deployment.state.operators
    if key not in operators:
        message = f"cannot revoke the key {key.hex()}: it is not authorized for {deployment.name!r}"
        raise CommandError(ErrorCode.NOT_FOUND, message, "'gary status' lists the authorized keys")
    if len(operators) == 1 and command.operator:
        message = f"cannot revoke the key {key.hex()}: it is the only key authorized for {deployment.name!r}"
        hint = "grant another key first, or run the command on a node that is a member of the deployment"
        raise CommandError(ErrorCode.REFUSED, message, hint)


async def hello(here: CommandedNode, command: Command, deployment: Deployment) -> Json:
    """Prove to an operator that this node stores the deployment, by replying with their verification secret.

    The operator sends further commands only after this handshake.
    """
    watchword = deployment.state.operators[command.operator].watchword
    return {"name": deployment.name, "watchword": watchword}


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
        hint = "ask the key's owner for the output of 'gary key APP'"
        raise CommandError(ErrorCode.BAD_REQUEST, str(error), hint) from error


def _key(text: str) -> bytes:
    try:
        return read_key(text)
    except BadCredential as error:
        raise CommandError(ErrorCode.BAD_REQUEST, str(error), "'gary status' lists the authorized keys") from error
