"""Handles the cluster trust commands: invite and expel nodes, and rotate the root CA.

Those that change the cluster must be signed, so they need a node with the CA key.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from gary.core.access.trust import tokens
from gary.core.access.trust.ca_rotation import OVERLAP_S_MIN
from gary.core.access.trust.invitations import USES_MAX, ClusterInvitation, TooManyInvitations
from gary.core.access.trust.ledger_entries import PatternGrant
from gary.core.commands.access.grant_json import grant_row, pattern_grant_row
from gary.core.commands.command import Command, failing_as
from gary.core.commands.deployment_lookup import command_recipients
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.node_names import find_node, listed
from gary.core.commands.replication.node_removal import expulsion_warnings
from gary.core.tasks import wait_for
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import NodeId
from gary.text.shell_commands import shell_command

if TYPE_CHECKING:
    from gary.protocol.replies.access import (
        ExpelReply,
        Expulsion,
        InvitationRow,
        InvitationsReply,
        InviteReply,
        PlanExpulsionReply,
        RevokeReply,
        RotateReply,
        TrustReply,
    )

EXPIRES_S_MAX = 365 * 24 * 3600


async def trust(here: CommandedNode, command: Command) -> TrustReply:
    """Reply with public trust data: this node's certificate status, the root CAs, expelled nodes and operators."""
    standing = here.standing
    wall_s, ledger = here.clock.wall_s(), standing.ledger
    issuer = next((root for root in ledger.trusted(0.0) if root.public == standing.tls.issuer), None)
    grants = [each for key in sorted(ledger.operators) for each in ledger.operators[key]]
    wide = [each for each in grants if not isinstance(each, PatternGrant)]
    return {
        "cluster": ledger.cluster.hex(),
        "vouches": standing.vouches,
        "certificate": {"root": "" if issuer is None else issuer.name, "present": standing.is_certified},
        "roots": [root.name for root in ledger.trusted(wall_s, standing.expiries)],
        "trusted_until": standing.overlaps_until_s(wall_s),
        "expelled": [_describe_expulsion(here, node) for node in ledger.expulsions],
        "operators": sorted({each.operator.hex() for each in wide}),
        "grants": [grant_row(here, each.operator, each) for each in wide],
        "pattern_grants": [pattern_grant_row(here, each) for each in grants if isinstance(each, PatternGrant)],
    }


def _describe_expulsion(here: CommandedNode, node: NodeId) -> Expulsion:
    ledger, names = here.standing.ledger, here.cluster.display_name
    statements = ledger.expulsions[node]
    return {
        "node": node,
        "name": statements[0].name,
        "by": sorted({names(statement.by) for statement in statements}),
        "at": min(statement.at_s for statement in statements),
        "opponents": [ledger.expulsions[other][0].name for other in ledger.opponents(node)],
    }


# Invitations


async def invite(here: CommandedNode, command: Command) -> InviteReply:
    require_ca_key(here)
    uses, lasts_s = command["uses"], command["expires_s"]
    for key, most in (("uses", USES_MAX), ("expires_s", EXPIRES_S_MAX)):
        if not 1 <= command[key] <= most:
            raise CommandError(ErrorCode.BAD_REQUEST, f"invalid argument {key!r}: expected an integer from 1 to {most}")
    try:
        with failing_as(ErrorCode.INTERNAL, "", "see the agent's log"):
            token = await here.trust.invite(uses, int(here.clock.wall_s()) + lasts_s, vouches=command["vouch"])
    except TooManyInvitations as error:
        hint = "'gary invite --list' shows the invitations, and --revoke revokes one"
        raise CommandError(ErrorCode.CONFLICT, str(error), hint) from error
    here.events.tell("invitation", f"issued invitation {token.invitation[:8]} (uses: {uses}, valid for {lasts_s} s)")
    return {
        "token": tokens.write(token),
        "id": token.invitation,
        "uses": uses,
        "expires_at": token.expires_s,
        "address": token.addresses[0],
    }


async def invitations(here: CommandedNode, command: Command) -> InvitationsReply:
    return {"invitations": [_describe(here, invitation) for invitation in here.invitations]}


def _describe(here: CommandedNode, invitation: ClusterInvitation) -> InvitationRow:
    wall_s = here.standing.expiries.time_for(invitation.expires_s, here.clock.wall_s())
    state = "open" if invitation.is_open(wall_s) else "ended"
    return {
        "id": invitation.id,
        "state": "revoked" if invitation.is_revoked else state,
        "uses": invitation.uses_max,
        "admitted": [here.cluster.display_name(node) for node in invitation.admitted],
        "expires_at": invitation.expires_s,
    }


async def revoke(here: CommandedNode, command: Command) -> RevokeReply:
    wanted = command["invitation"]
    found = [candidate for candidate in here.invitations if candidate.id.startswith(wanted)]
    if len(found) != 1:
        what = "no invitation" if not found else f"more than one invitation ({len(found)})"
        hint = (
            "'gary invite --list' shows this node's invitations; only the node that issued an invitation can revoke it"
        )
        raise CommandError(ErrorCode.NOT_FOUND, f"{what} on this node has an ID that starts with {wanted!r}", hint)
    [invitation] = found
    await wait_for(here.trust.revoke, invitation.id)
    return {"revoked": invitation.id}


# Expulsion


async def expel(here: CommandedNode, command: Command) -> ExpelReply:
    node = _find_node(here, command["node"])
    if node == here.node:
        message = "a node cannot expel itself"
        raise CommandError(
            ErrorCode.REFUSED,
            message,
            _dead_nodes(here) or "run 'gary leave' to remove this node from the cluster, or expel it from another node",
        )
    require_ca_key(here, but_not=node)
    known = here.standing.ledger.expulsions.get(node)
    if known:
        return {"expelled": node, "name": known[0].name}
    done: ExpelReply = {"expelled": node, "name": here.cluster.display_name(node)}
    if warnings := expulsion_warnings(here, node, command.operator, "gary ps"):
        done["warnings"] = warnings
    await wait_for(here.trust.expel, node, command.operator)
    return done


async def plan(here: CommandedNode, command: Command) -> PlanExpulsionReply:
    """Reply with the warnings of ``expel``."""
    node = _find_node(here, command["node"])
    name = here.cluster.display_name(node)
    warnings = expulsion_warnings(here, node, command.operator, shell_command("gary what-if {}", name))
    return {"node": node, "name": name, "warnings": warnings}


def _find_node(here: CommandedNode, wanted: str) -> NodeId:
    """Return the known node, alive or not, whose name, ID or ID prefix is ``wanted``."""
    # A deployment remembers a node for longer than gossip does, and may be waiting for it.
    nodes = [*here.losses.addresses(), *(node for each in here.deployments.values() for node in each.state.members)]
    nodes += (member.node for member in here.swim.members())
    names = {node: here.cluster.display_name(node) for node in nodes}
    names |= {node: statements[0].name for node, statements in here.standing.ledger.expulsions.items()}
    try:
        return find_node(wanted, names)
    except CommandError as error:
        raise CommandError(error.code, error.message, _dead_nodes(here) or error.hint) from error


def _dead_nodes(here: CommandedNode) -> str:
    """List the dead nodes for a hint. A node that has joined since their death does not know their names."""
    addresses = {**here.losses.addresses(), **{member.node: member.address for member in here.swim.members()}}
    down = sorted(node for node in addresses.keys() - here.cluster.left if node not in here.cluster.alive)
    dead = [f"{node[:8]} at {addresses[node]}" for node in down]
    return f"to expel a dead node, give its ID: {listed(dead)}" if dead else ""


# Root CA rotation


async def rotate(here: CommandedNode, command: Command) -> RotateReply:
    require_ca_key(here)
    overlap_s, is_urgent = command["overlap_s"], command["urgent"]
    if not is_urgent and overlap_s < OVERLAP_S_MIN:
        message = f"invalid overlap of {overlap_s:g} s: nodes need {OVERLAP_S_MIN:g} s to get new certificates"
        raise CommandError(
            ErrorCode.BAD_REQUEST,
            message,
            "use a value such as --overlap 1h, or --no-overlap if the CA key was stolen",
        )
    away = [m.node for m in here.swim.members() if not m.status.live and m.node not in here.cluster.left]
    with failing_as(ErrorCode.INTERNAL, "", "see the agent's log"):
        await here.trust.ca_rotation.rotate(overlap_s, is_urgent=is_urgent)
    ledger, names = here.standing.ledger, [here.cluster.display_name(node) for node in away]
    done: RotateReply = {"root": ledger.present.name, "until": int(max(ledger.until_s(), default=0.0)), "away": names}
    if not is_urgent:
        return done
    operators = sorted(key.hex() for key in ledger.operators)
    return {**done, "operators": operators}


def require_ca_key(here: CommandedNode, but_not: NodeId = "") -> None:
    """Raise ``CommandError`` unless this node holds the CA key. The error names the nodes that do, except
    ``but_not``.
    """
    if here.standing.vouches:
        return
    ca_key_holders = [node for node in here.cluster.ca_key_holders() if node != but_not]
    if not ca_key_holders:
        hint = "bring a node that holds the CA key back online; if all are lost, see 'gary ca import --help'"
        raise CommandError(ErrorCode.UNAVAILABLE, "no reachable node holds the cluster's CA key", hint)
    names = listed([here.cluster.display_name(node) for node in ca_key_holders])
    message, hint = (
        "this node does not hold the cluster's CA key",
        f"run the command on a node that holds the CA key: {names}",
    )
    if not here.standing.lacks_secret:
        message, hint = (
            "this node has not received the cluster's new CA key yet",
            f"wait a few seconds, or run the command on another node: {names}",
        )
    raise CommandError(ErrorCode.ELSEWHERE, message, hint, {"holders": command_recipients(here, ca_key_holders)})
