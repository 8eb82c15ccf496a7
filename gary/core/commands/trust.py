"""Who may be in the cluster and command it: invitations, expulsions, the root and the operators."""

from __future__ import annotations

from gary.core.certificate_requests import YEARS
from gary.core.commands.command import Command, Json
from gary.core.commands.lookup import addressees
from gary.core.commands.node import CommandedNode
from gary.core.commands.node_names import listed, node_called
from gary.core.trust import tokens
from gary.core.trust.credentials import BadCredential, read_key
from gary.core.trust.invitations import USES_MAX, ClusterInvitation, TooManyInvitations
from gary.core.trust.tokens import Token
from gary.errors import CommandError, ErrorCode
from gary.identity import NodeId

EXPIRES_S_MAX = 365 * 24 * 3600
OVERLAP_S = 7 * 24 * 3600.0
OVERLAP_S_MIN, OVERLAP_S_MAX = 60.0, YEARS * 365.25 * 86_400.0


class TrustCommands:
    """What changes the cluster needs a node that vouches, since a root has to sign it."""

    def __init__(self, here: CommandedNode) -> None:
        self._node = here

    def trust(self, command: Command) -> None:
        """How this node stands in its cluster: nothing of it is secret."""
        here, standing = self._node, self._node.standing
        wall_s, ledger = here.clock.wall_s(), standing.ledger
        issuer = next((root for root in ledger.trusted(0.0) if root.public == standing.tls.issuer), None)
        command.responder.end(
            {
                "cluster": ledger.cluster.hex(),
                "vouches": standing.vouches,
                "certificate": {"root": "" if issuer is None else issuer.name, "present": standing.is_certified},
                "roots": [root.name for root in ledger.trusted(wall_s)],
                "trusted_until": [int(until_s) for until_s in ledger.until_s() if until_s > wall_s],
                "expelled": [self._describe_expulsion(node) for node in ledger.expulsions],
                "operators": sorted(key.hex() for key in ledger.operators),
            }
        )

    def _describe_expulsion(self, node: NodeId) -> Json:
        ledger, names = self._node.standing.ledger, self._node.cluster.display_name
        said = ledger.expulsions[node]
        return {
            "node": node,
            "name": said[0].name,
            "by": sorted({names(statement.by) for statement in said}),
            "at": min(statement.at_s for statement in said),
            "opponents": [ledger.expulsions[other][0].name for other in ledger.opponents(node)],
        }

    # Invitations

    def invite(self, command: Command) -> None:
        self._has_to_vouch()
        here, responder = self._node, command.responder
        uses = _whole(command, "uses", 1, USES_MAX, 1)
        lasts_s = _whole(command, "expires_s", 1, EXPIRES_S_MAX, 3600)
        vouches = command.arguments.get("vouch") is not False

        def done(token: Token) -> None:
            here.events.tell("invitation", f"{token.invitation[:8]} was issued for {uses}, valid for {lasts_s} s")
            responder.end(
                {
                    "token": tokens.write(token),
                    "id": token.invitation,
                    "uses": uses,
                    "expires_at": token.expires_s,
                    "address": token.addresses[0],
                }
            )

        def failed(reason: str) -> None:
            responder.fail(CommandError(ErrorCode.INTERNAL, reason, "see the agent's log"))

        try:
            here.trust.invite(uses, int(here.clock.wall_s()) + lasts_s, done, failed, vouches=vouches)
        except TooManyInvitations as error:
            hint = "'gary invite --list' shows them, and --revoke ends one"
            raise CommandError(ErrorCode.CONFLICT, str(error), hint) from error

    def invitations(self, command: Command) -> None:
        here = self._node
        command.responder.end({"invitations": [self._describe(one) for one in here.invitations]})

    def _describe(self, invitation: ClusterInvitation) -> Json:
        state = "open" if invitation.is_open(self._node.clock.wall_s()) else "ended"
        return {
            "id": invitation.id,
            "state": "revoked" if invitation.is_revoked else state,
            "uses": invitation.uses_max,
            "admitted": [self._node.cluster.display_name(node) for node in invitation.admitted],
            "expires_at": invitation.expires_s,
        }

    def revoke(self, command: Command) -> None:
        here, wanted = self._node, command.text("invitation")
        found = [one for one in here.invitations if one.id.startswith(wanted)]
        if len(found) != 1:
            what = "no invitation" if not found else f"more than one invitation ({len(found)})"
            hint = "'gary invite --list' shows those of this node; only the node that issued one knows it"
            raise CommandError(ErrorCode.NOT_FOUND, f"{what} here begins with {wanted!r}", hint)
        [invitation] = found
        self._node.trust.revoke(invitation.id, lambda: command.responder.end({"revoked": invitation.id}))

    # Expulsion

    def expel(self, command: Command) -> None:
        node = self._member(command.text("node"))
        if node == self._node.node:
            message = "a node does not expel itself"
            raise CommandError(ErrorCode.REFUSED, message, "'gary leave' takes it out; or expel it from another node")
        self._has_to_vouch(but_not=node)
        known = self._node.standing.ledger.expulsions.get(node)
        if known:
            command.responder.end({"expelled": node, "name": known[0].name})
            return
        done = {"expelled": node, "name": self._node.cluster.display_name(node)}
        self._node.trust.expel(node, command.operator, lambda: command.responder.end(done))

    def _member(self, wanted: str) -> NodeId:
        """The one member, alive or not, whose name or id that is, or how its id begins."""
        here = self._node
        names = {node: here.enrolment.name_of(node) for node in here.enrolment.peers}
        names |= {member.node: here.cluster.display_name(member.node) for member in here.swim.members()}
        names |= {node: said[0].name for node, said in here.standing.ledger.expulsions.items()}
        return node_called(wanted, names)

    # The root

    def rotate(self, command: Command) -> None:
        self._has_to_vouch()
        here, responder, is_urgent = self._node, command.responder, command.says("urgent")
        given = command.arguments.get("overlap_s", OVERLAP_S)
        overlap_s = float(given) if isinstance(given, int | float) else OVERLAP_S
        if not (is_urgent or OVERLAP_S_MIN <= overlap_s <= OVERLAP_S_MAX):
            message = (
                f"an overlap of {overlap_s:g} s: nodes need {OVERLAP_S_MIN:g} s to get new certificates, "
                f"and those last for {YEARS} years"
            )
            raise CommandError(ErrorCode.BAD_REQUEST, message, "say --overlap 1h, or --no-overlap for a stolen key")
        away = [m.node for m in here.swim.members() if not m.status.live and m.node not in here.cluster.left]

        def done() -> None:
            names = [here.cluster.display_name(node) for node in away]
            until_s = max(here.standing.ledger.until_s(), default=0.0)
            responder.end({"root": here.standing.ledger.present.name, "until": int(until_s), "away": names})

        def failed(reason: str) -> None:
            responder.fail(CommandError(ErrorCode.INTERNAL, reason, "see the agent's log"))

        def unkept(reason: str) -> None:
            hint = "nothing has changed: try again when one of them is back, or 'gary expel' those that never will be"
            responder.fail(CommandError(ErrorCode.UNAVAILABLE, reason, hint))

        here.trust.succession.rotate(overlap_s, done, failed, unkept, is_urgent=is_urgent)

    # Operators

    def admit(self, command: Command) -> None:
        self._has_to_vouch()
        key = _key(command)
        self._node.trust.admit(key, lambda: command.responder.end({"admitted": key.hex()}))

    def _has_to_vouch(self, but_not: NodeId = "") -> None:
        """Raises ``CommandError`` if this node does not vouch. It names the nodes that do, except ``but_not``."""
        here = self._node
        if here.standing.vouches:
            return
        vouchers = [node for node in here.cluster.vouchers() if node != but_not]
        if not vouchers:
            hint = "bring a node back that does: 'gary nodes'"
            raise CommandError(ErrorCode.UNAVAILABLE, "neither this node nor any other vouches for the cluster", hint)
        names = listed([here.cluster.display_name(node) for node in vouchers])
        message, hint = "this node does not vouch for the cluster", f"give the command on one that does: {names}"
        if not here.standing.lacks_secret:
            message, hint = (
                f"{message}'s new root yet",
                f"wait some seconds, or give the command on another one: {names}",
            )
        raise CommandError(ErrorCode.ELSEWHERE, message, hint, {"holders": addressees(here, vouchers)})


def _whole(command: Command, key: str, least: int, most: int, default: int) -> int:
    value = command.arguments.get(key, default)
    if not isinstance(value, int) or isinstance(value, bool) or not least <= value <= most:
        raise CommandError(ErrorCode.BAD_REQUEST, f"{key!r} must be a whole number from {least} to {most}")
    return value


def _key(command: Command) -> bytes:
    """The operator's public key that the command gives. Raises ``CommandError``."""
    try:
        return read_key(command.text("key"))
    except BadCredential as error:
        raise CommandError(ErrorCode.BAD_REQUEST, str(error), "'gary key' prints its owner's") from error
