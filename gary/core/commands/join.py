"""Handles ``gary join``."""

from __future__ import annotations

from gary.core.commands.command import Command, Json
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.node_names import counted
from gary.core.rpc import Responder
from gary.core.trust import tokens
from gary.core.trust.tokens import BadToken, Token
from gary.errors import CommandError, ErrorCode
from gossip import JoinFailure, Status

JOIN_WAIT_S = 15.0
_REINVITE_HINT = "run 'gary invite' on a node of the cluster to create a new invitation"


class JoinCommands:
    """Joins a cluster. ``join`` is accepted only on this node's own API socket."""

    def __init__(self, here: CommandedNode) -> None:
        self._node = here
        self._joining: tuple[Responder, int] | None = None

    def join(self, command: Command) -> None:
        """Join a cluster with an invitation token, or without one if this node already has a certificate for it."""
        here, token = self._node, self._token(command)
        peer = command.text("peer") if command.arguments.get("peer") else ""
        if self._joining is not None:
            raise CommandError(
                ErrorCode.CONFLICT, "this agent is already joining a cluster", "wait for the current attempt to finish"
            )
        if not peer and token is None:
            raise CommandError(
                ErrorCode.BAD_REQUEST,
                "cannot join: no node address or invitation token was given",
                "see 'gary join --help'",
            )
        self._check_can_join(peer, token)
        if token is not None and self._is_already_member(token):
            command.responder.end({**self._membership(), "already": True})
            return
        addresses = (peer,) if peer else token.addresses if token is not None else ()
        deadline = here.clock.after(
            JOIN_WAIT_S, lambda now: self.join_failed(addresses[0], JoinFailure.TIMEOUT, "no response")
        )
        self._joining = (command.responder, deadline)
        if token is None:
            here.join(peer)
        else:
            here.trust.join_client.enter(token, addresses, self._on_admitted, self._on_rejected, self._on_unreachable)

    def _token(self, command: Command) -> Token | None:
        given = command.arguments.get("token")
        if not given:
            return None
        try:
            token = tokens.read(str(given))
        except BadToken as error:
            raise CommandError(
                ErrorCode.BAD_REQUEST, str(error), "run 'gary invite' on a node of the cluster to get a token"
            ) from error
        if token.issuer == self._node.node:
            hint = (
                "use the invitation on another host. If this is a clone of that host, stop the clone's agent and "
                "start it with an empty state directory; never empty the original's, which holds its identity and "
                "deployments"
            )
            raise CommandError(ErrorCode.REFUSED, "cannot join: this node issued the invitation itself", hint)
        return token

    def _check_can_join(self, peer: str, token: Token | None) -> None:
        here = self._node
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

    def _is_already_member(self, token: Token) -> bool:
        """Whether this node is already a full member of the token's cluster, so that joining would change nothing."""
        here = self._node
        if here.settings.vouches and not here.standing.vouches:
            return False  # The invitation may give this node the CA key.
        is_present = here.standing.is_certified and token.root_certificate == here.standing.ledger.present.certificate
        return is_present and token.issuer in here.cluster.alive and not here.is_expelled

    def _membership(self) -> Json:
        """Build the reply to a successful join. ``namesakes`` has the addresses of other live nodes with this name."""
        here, name = self._node, self._node.settings.name
        others = [
            member for member in here.swim.members() if member.node != here.node and member.node in here.cluster.alive
        ]
        namesakes = sorted(member.address for member in others if here.cluster.display_name(member.node) == name)
        taken = {"name": name, "namesakes": namesakes} if namesakes else {}
        return {"joined": True, "nodes": len(here.cluster.alive), **taken}

    def _on_admitted(self, address: str) -> None:
        """Join the gossip membership at ``address``, now that this node has received a certificate for the cluster."""
        self._node.join(address)

    def _on_rejected(self, reason: str) -> None:
        responder = self._end_join_attempt()
        if responder is not None:
            self._node.events.tell("invitation", f"the join request was rejected: {reason}")
            responder.fail(CommandError(ErrorCode.REFUSED, f"the join request was rejected: {reason}", _REINVITE_HINT))

    def _on_unreachable(self, reason: str) -> None:
        responder = self._end_join_attempt()
        if responder is not None:
            message = f"cannot reach the node that issued the invitation: {reason}"
            hint = "check that the agent on that node is running, then retry with the same invitation"
            responder.fail(CommandError(ErrorCode.UNAVAILABLE, message, hint))

    def joined(self) -> None:
        responder = self._end_join_attempt()
        if responder is not None:
            count = len(self._node.cluster.alive)
            self._node.events.tell("member", f"joined a cluster of {counted(count, 'node')}")
            responder.end(self._membership())

    def join_failed(self, address: str, reason: JoinFailure, detail: str) -> None:
        responder = self._end_join_attempt()
        if responder is not None:
            message, hint = _join_error(address, reason, detail)
            code = ErrorCode.REFUSED if reason is JoinFailure.SELF else ErrorCode.UNAVAILABLE
            responder.fail(CommandError(code, message, hint))

    def _end_join_attempt(self) -> Responder | None:
        """End the current join attempt, and return the responder of the waiting client, if any."""
        if self._joining is None:
            return None
        (responder, deadline), self._joining = self._joining, None
        self._node.clock.forget(deadline)
        return responder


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
