"""Handles ``gary join``."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from gary.core.access.trust import tokens
from gary.core.access.trust.tokens import BadToken, Token
from gary.core.commands.command import Command
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.node_names import counted
from gary.core.tasks import Future, TaskFailed, TimedOut, wait_for
from gary.model.errors import CommandError, ErrorCode
from gary.model.versions import UPGRADE_GUIDE, too_old
from gossip import JoinFailed, JoinFailure, Status

if TYPE_CHECKING:
    from gary.protocol.replies.nodes import JoinReply

JOIN_WAIT_S = 15.0
_REINVITE_HINT = "run 'gary invite' on a node of the cluster to create a new invitation"


async def join(here: CommandedNode, command: Command) -> JoinReply:
    """Join a cluster with an invitation token, or without one if this node already has a certificate for it."""
    if command["work_alone"]:
        return await _work_alone(here)
    token, peer = _token(here, command), command["peer"] or ""
    if here.joining is not None:
        raise CommandError(
            ErrorCode.CONFLICT, "this agent is already joining a cluster", "wait for the current attempt to finish"
        )
    if not peer and token is None:
        message = "cannot join: no node address or invitation token was given"
        raise CommandError(ErrorCode.BAD_REQUEST, message, "see 'gary join --help'")
    _check_can_join(here, peer, token)
    if token is not None and _is_already_member(here, token):
        return {**_membership(here), "already": True}
    addresses = (peer,) if peer else token.addresses if token is not None else ()
    here.joining = ended = Future[JoinFailed | None]()
    if token is None:
        here.join(peer)
    else:
        here.tasks.start(_enter(here, token, addresses, ended))
    try:
        failure = await here.tasks.timeout(ended, JOIN_WAIT_S)
    except TimedOut:
        failure = JoinFailed(addresses[0], JoinFailure.TIMEOUT, "no response")
    finally:
        here.joining = None
    if failure is not None:
        code = ErrorCode.REFUSED if failure.reason is JoinFailure.SELF else ErrorCode.UNAVAILABLE
        message, hint = _join_error(failure.address, failure.reason, failure.detail)
        raise CommandError(code, message, _ip_version_hint(here.swim.address, failure) or hint)
    _check_versions(here)
    here.events.tell("member", f"joined a cluster of {counted(len(here.cluster.alive), 'node')}")
    return _membership(here)


def _check_versions(here: CommandedNode) -> None:
    """Raise if this node has joined only nodes that it refuses. They show their version only to a member."""
    cluster = here.cluster
    peers = [node for node in cluster.alive if node != here.node and cluster.profile(node)]
    if peers and all(node in cluster.refused for node in peers):
        cause = too_old(cluster.display_name(peers[0]), cluster.refused[peers[0]])
        hint = f"upgrade the other nodes, or run 'gary leave' here; {UPGRADE_GUIDE}"
        raise CommandError(ErrorCode.REFUSED, f"this node has joined the cluster, but gets no work: {cause}", hint)


async def _work_alone(here: CommandedNode) -> JoinReply:
    if not here.is_on_hold:
        raise CommandError(ErrorCode.CONFLICT, "this node is not on hold", "'gary doctor' shows its problems")
    here.trust.hold.override()
    await wait_for(here.persist, [])
    return {"joined": False, "nodes": len(here.cluster.alive)}


def _token(here: CommandedNode, command: Command) -> Token | None:
    given = command["token"]
    if not given:
        return None
    try:
        token = tokens.read(given)
    except BadToken as error:
        raise CommandError(
            ErrorCode.BAD_REQUEST, str(error), "run 'gary invite' on a node of the cluster to get a token"
        ) from error
    if token.issuer == here.node:
        hint = (
            "use the invitation on another host. If this is a clone of that host, stop the clone's agent and "
            "start it with an empty state directory; never empty the original's, which holds its identity and "
            "deployments"
        )
        raise CommandError(ErrorCode.REFUSED, "cannot join: this node issued the invitation itself", hint)
    return token


def _check_can_join(here: CommandedNode, peer: str, token: Token | None) -> None:
    if token is not None and token.cluster == here.standing.ledger.cluster:
        return  # The node is rejoining its own cluster, whose root CA was rotated while it was down.
    if peer == here.swim.address:
        message, hint = _join_error(peer, JoinFailure.SELF, "")
        raise CommandError(ErrorCode.REFUSED, message, hint)
    is_peer = token is None and any(m.address == peer and m.status is not Status.LEFT for m in here.swim.members())
    # An unreachable peer may have a new address. Without a token, only a node of the same cluster accepts the join.
    seeks_peer = token is None and any(node not in here.cluster.alive for node in here.enrolment.peers)
    obstacle = None if is_peer or seeks_peer else here.join_error()
    if obstacle is not None:
        raise obstacle


def _is_already_member(here: CommandedNode, token: Token) -> bool:
    """Whether this node is already a full member of the token's cluster, so that joining would change nothing."""
    if here.settings.vouches and not here.standing.vouches:
        return False  # The invitation may give this node the CA key.
    is_present = here.standing.is_certified and token.root_certificate == here.standing.ledger.present.certificate
    return is_present and token.issuer in here.cluster.alive and not here.is_expelled


def _membership(here: CommandedNode) -> JoinReply:
    name = here.settings.name
    others = [
        member for member in here.swim.members() if member.node != here.node and member.node in here.cluster.alive
    ]
    namesakes = sorted(member.address for member in others if here.cluster.display_name(member.node) == name)
    reply: JoinReply = {"joined": True, "nodes": len(here.cluster.alive)}
    return {**reply, "name": name, "namesakes": namesakes} if namesakes else reply


async def _enter(here: CommandedNode, token: Token, addresses: Sequence[str], ended: Future[JoinFailed | None]) -> None:
    """Get a certificate and then join the gossip, even if the command has timed out meanwhile."""
    try:
        here.join(await here.trust.enter(token, addresses))
    except TaskFailed as error:
        here.events.tell("invitation", message := f"the join request was rejected: {error}")
        ended.fail(CommandError(ErrorCode.REFUSED, message, _REINVITE_HINT))
    except CommandError as error:
        ended.fail(error)


def _ip_version_hint(own_address: str, failure: JoinFailed) -> str:
    """Return a hint if the nodes did not reach each other, and only one of them has an IPv6 address."""
    is_mixed = own_address.startswith("[") != failure.address.startswith("[")
    if not is_mixed or failure.reason not in (JoinFailure.UNREACHABLE, JoinFailure.TIMEOUT):
        return ""
    return (
        f"this node advertises {own_address}, and each node must reach the other; if a host has only IPv6, set "
        "advertise to an IPv6 address on the other one and restart its agent"
    )


def _join_error(address: str, reason: JoinFailure, detail: str) -> tuple[str, str]:
    """Return the error message and the hint for a failed attempt to join the node at ``address``."""
    because = f" ({detail})" if detail else ""
    match reason:
        case JoinFailure.SELF:
            return f"cannot join {address}: that is this node's own address", "use the address of another node"
        case JoinFailure.UNREACHABLE:
            return (
                f"cannot reach {address}{because}",
                "check the address, and run 'gary version' on that host to check that its agent is running",
            )
        case JoinFailure.TIMEOUT:
            return (
                f"timed out joining {address}{because}",
                "check the address, and the firewall and agent log on that host",
            )
    if reason is JoinFailure.NOT_TRUSTED:
        return (
            f"{address} and this node do not trust each other{because}",
            "use an invitation: run 'gary invite' on a node of the cluster, then 'gary join --token-file FILE' here",
        )
    return f"{address} rejected the join request{because}", "see the agent's log on that host"
