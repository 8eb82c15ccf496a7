"""Handles ``gary drain`` and ``gary undrain``.

The node that gets the command polls the node to be drained, which may be itself. So a lost message or a restart of that
agent only delays the command. To drain another node, a node must prove that it holds the CA key, as for an expulsion.

The reply names a deployment's slots only to its members and operators (rule 2). For other deployments it has just the
ID, with which the client can ask the drained node in a signed command.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

from gary.core.access.trust.keys import is_signed
from gary.core.commands.access.trust import require_ca_key
from gary.core.commands.command import Command, Json
from gary.core.commands.deployment_lookup import command_recipients
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.node_names import counted, find_node, listed
from gary.core.commands.nodes.stuck_handovers import explain_stuck, memory_obstacles
from gary.core.commands.peers import REPLY_WAIT_S
from gary.core.commands.preconditions import check_not_expelled, is_peer, may_view
from gary.core.commands.replication.node_removal import groups_without
from gary.core.deployments.containers.connection_draining import HEARING_S_MAX, Wait
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.scheduling.loopback_hosts import loopback_slots
from gary.core.deployments.scheduling.slot_needs import needs_of
from gary.core.nodes.drain_progress import (
    LocalSlot,
    anchored_slots,
    needs_another_node,
    staying_slots,
    unfinished_slots,
)
from gary.core.storage.stored_records import put_drained
from gary.core.tasks import TimedOut, wait_for
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import NodeId
from gary.protocol import operations as ops
from gary.protocol.reading import read_or_none
from gary.protocol.replies.nodes import DrainNodeReply
from gary.text.shell_commands import shell_command
from gossip import Status

if TYPE_CHECKING:
    from gary.protocol.replies.nodes import DrainItem, DrainReply, StayingReply, StayingSlot

UNDRAIN_WAIT_S = 15.0
REQUEST_WAIT_S = 3.0
POLL_S = 0.25
_PURPOSE = b"gary drain "


async def drain(here: CommandedNode, command: Command[DrainItem]) -> DrainReply:
    """Drain or undrain a node, and wait until that has taken effect."""
    node, wait_s = _target(here, command), command["timeout_s"] if command.operation is ops.DRAIN else UNDRAIN_WAIT_S
    message = f"{here.cluster.display_name(node)} has not confirmed the {command.operation.name} in time"
    hint = "'gary nodes' shows whether the node is drained; to check its disk and network, run 'gary doctor' there"
    work = _watch(here, command, node, here.clock.now + wait_s)
    return await here.tasks.timeout(work, wait_s + 2 * REQUEST_WAIT_S, TimedOut(message, hint))


async def staying(here: CommandedNode, command: Command, deployment: Deployment) -> StayingReply:
    """Reply with the deployment's stateful slots on this node."""
    return {"staying": _describe_staying(here, staying_slots([deployment]))}


def _target(here: CommandedNode, command: Command) -> NodeId:
    check_not_expelled(here)
    if not command["node"]:
        return here.node
    members = (member.node for member in here.swim.members() if member.status is not Status.LEFT)
    node = find_node(command["node"], {node: here.cluster.display_name(node) for node in members})
    if node not in here.cluster.alive:
        message = f"cannot {command.operation.name} {here.cluster.display_name(node)}: the node is down or unreachable"
        raise CommandError(ErrorCode.UNAVAILABLE, message, "try again when 'gary nodes' shows it as alive")
    if node != here.node:
        require_ca_key(here)
    return node


async def _watch(here: CommandedNode, command: Command[DrainItem], node: NodeId, until: float) -> DrainReply:
    name, is_drained = here.cluster.display_name(node), command.operation is ops.DRAIN
    if is_drained and command["dry_run"]:
        report = await _ask(here, command, node, {"dry_run": True})
        planned: DrainReply = {"node": node, "name": name, "drained": report.get("drained", False)}
        return _with_staying(here, {**planned, "leaving": report.get("leaving", [])}, report)
    report, shown = await _ask(here, command, node, {"drained": is_drained}), 0
    is_giving_up, told = False, set[str]()
    while report.get("drained") is is_drained:
        if not is_drained or report.get("is_done"):
            reply: DrainReply = {"node": node, "name": name, "drained": is_drained}
            return _with_staying(here, reply, report) if is_drained else reply
        moving = report.get("moving", 0)
        if is_giving_up and moving:
            raise _unfinished(name, report)
        if moving and moving != shown:
            command.send({"message": f"{counted(moving, 'replica')} to move or stop", "moving": moving})
        for obstacle in sorted(set(report.get("obstacles", ())) - told):
            told.add(obstacle)
            command.send({"message": obstacle, "moving": moving})
        shown, is_giving_up = moving, here.clock.now >= until or report.get("is_stranded", False)
        await here.tasks.sleep(POLL_S)
        report = await _ask(here, command, node, {"explain": is_giving_up})
    message = f"another command has {'undrained' if is_drained else 'drained'} {name} meanwhile"
    raise CommandError(ErrorCode.CONFLICT, message, "'gary nodes' shows which nodes are drained")


async def _ask(here: CommandedNode, command: Command, node: NodeId, arguments: Json) -> DrainNodeReply:
    """Repeat the request until the node responds."""
    while True:
        secret = None if node == here.node else here.standing.current_ca_key
        signature = b"" if secret is None else secret.key.sign(_signed_message(here, here.node, node))
        signed = {**arguments, "operator": command.operator, "signature": signature}
        try:
            reply = await here.tasks.call(node, ops.DRAIN_NODE, signed, REQUEST_WAIT_S)
            return read_or_none(DrainNodeReply, reply) or {}
        except CommandError as error:
            if error.code not in (ErrorCode.TIMEOUT, ErrorCode.UNAVAILABLE):
                message = f"cannot {command.operation.name} {here.cluster.display_name(node)}: {error.message}"
                raise CommandError(error.code, message, error.hint) from error
        await here.tasks.sleep(POLL_S)


def _with_staying(here: CommandedNode, reply: DrainReply, report: DrainNodeReply) -> DrainReply:
    holders = command_recipients(here, [reply["node"]])
    if warnings := report.get("warnings"):
        reply["warnings"] = warnings
    reply["staying"] = report.get("staying", [])
    if anchored := report.get("anchored"):
        reply["anchored"] = anchored
    reply["withheld"] = [{"deployment": id, "holders": holders} for id in report.get("withheld", ())]
    return reply


def _unfinished(name: str, report: DrainNodeReply) -> CommandError:
    remaining = f"{counted(report.get('moving', 0), 'replica')} not moved yet{report.get('detail', '')}"
    undo = shell_command("gary undrain {}", name)
    hint = f"the node stays drained, and its replicas keep running until they can move; to undo that, run: {undo}"
    staying = [f"{row['application']}/{row['slot']}" for row in report.get("staying", ())]
    staying += [f"those of deployment {id[:8]}" for id in report.get("withheld", ())]
    if staying:
        remaining += f"; the stateful replicas have not moved either: {listed(staying)}"
        hint = f"--move-data moves stateful replicas only after all others, and 'gary move' at once; {hint}"
    if report.get("is_stranded"):
        message = f"cannot finish draining {name}: no other node accepts replicas ({remaining})"
        return CommandError(ErrorCode.CONFLICT, message, hint)
    return TimedOut(f"timed out draining {name} ({remaining})", hint)


class Draining:
    """The side of the node that is drained."""

    def __init__(self) -> None:
        self._replication: tuple[list[Wait], float] | None = None
        """The waits for other members to store the finished drain, and when they time out."""

    async def serve(self, here: CommandedNode, command: Command) -> DrainNodeReply:
        """Report the progress of the drain. With ``drained``, first change this node's state."""
        asker, wanted, signature = command.asker or here.node, command["drained"], command.arguments.get("signature")
        root, message = here.standing.ledger.present.public, _signed_message(here, asker, here.node)
        if command.asker and not (isinstance(signature, bytes) and is_signed(root, message, signature)):
            here.counters["requests_refused"] += 1
            raise CommandError(
                ErrorCode.REFUSED,
                "the request is not signed with the cluster's current CA key",
                "if the CA was just rotated, try again in a few seconds",
            )
        if not (is_dry_run := command["dry_run"]):
            here.advertising.drain_polled()
        if wanted or is_dry_run:
            states = [each.state for each in here.deployments.values()]
            needs = {
                need for each in states for own in each.promises_of(here.node) for need in needs_of(each, [own.slot])
            }
            await here.inventory.check(list(here.cluster.alive), sorted(needs), REPLY_WAIT_S)
        if wanted is not None:
            await wait_for(here.persist, [put_drained(is_drained=wanted)])
            self._replication = None
            if here.advertising.is_drained is not wanted:
                here.advertising.is_drained = wanted
                what = "drained, and takes no new replicas" if wanted else "no longer drained"
                here.events.tell("drain", f"this node is {what} (requested on {here.cluster.display_name(asker)})")
                here.announce_offers()
        return await self._report(here, command) if here.advertising.is_drained or is_dry_run else {"drained": False}

    async def _report(self, here: CommandedNode, command: Command) -> DrainNodeReply:
        operator, deployments = command.arguments.get("operator"), here.deployments.values()

        def may_see(deployment: Deployment) -> bool:
            is_member = not command.asker or is_peer(deployment, command.asker)
            return is_member and may_view(here, operator, deployment.state)

        unfinished, staying = unfinished_slots(deployments, here.node), staying_slots(deployments)
        is_offering = any(needs_another_node(local, here.node) for local in unfinished)
        report: DrainNodeReply = {
            "drained": here.advertising.is_drained,
            "moving": len(unfinished),
            "is_done": not command["dry_run"] and self._is_done(here, has_unfinished=bool(unfinished)),
            "is_stranded": is_offering and not here.cluster.has_accepting_peer,
            "staying": _describe_staying(here, (local for local in staying if may_see(local.deployment))),
            "withheld": sorted({local.deployment.id for local in staying if not may_see(local.deployment)}),
        }
        stopped = (g for g in groups_without(here, here.node) if g.lacks_majority or (g.lacks_copy and not g.is_home))
        hidden = "a replicated service of another application cannot run"
        outages = sorted({group.outage if may_see(group.deployment) else hidden for group in stopped})
        report["warnings"] = [f"while {here.settings.name} is down, {outage}" for outage in outages]
        anchored = anchored_slots(deployments, here.node)
        report["anchored"] = [
            {**_describe(local), "reason": why} for local, why in anchored if may_see(local.deployment)
        ]
        if not all(may_see(local.deployment) for local, _ in anchored):
            report["warnings"].append(f"replicas of other applications need {here.settings.name}, and stay there")
        named = [local for local in unfinished if may_see(local.deployment)]
        if command["dry_run"]:
            report["leaving"] = list(map(_describe, named))
        report["obstacles"] = [line for local in named for line in memory_obstacles(here, local)]
        if command["explain"] and named:
            why = await explain_stuck(here, list(dict.fromkeys(local.deployment for local in named)))
            report["detail"] = f": {listed([*map(str, named)])}{why}"
        return report

    def _is_done(self, here: CommandedNode, *, has_unfinished: bool) -> bool:
        """Whether the host may go down: nothing is left to move, and the other members have stored that."""
        if has_unfinished or any(map(here.addresses.is_handing_over, here.deployments)):
            self._replication = None
            return False
        if self._replication is None:
            until = here.clock.now + HEARING_S_MAX
            self._replication = [deployment.when_replicated(until) for deployment in here.deployments.values()], until
        waits, until = self._replication
        return here.clock.now >= until or all(is_over() for is_over in waits)


def _signed_message(here: CommandedNode, asker: NodeId, target: NodeId) -> bytes:
    """Return what the CA key signs. The transport authenticates ``asker``, so no other node can reuse the signature."""
    return _PURPOSE + here.standing.ledger.cluster + asker.encode() + target.encode()


def _describe_staying(here: CommandedNode, slots: Iterable[LocalSlot]) -> list[StayingSlot]:
    groups = (group for group in groups_without(here, here.node) if group.fails_over)
    safe = {LocalSlot(group.deployment, slot) for group in groups for slot in group.slots}
    rows = {local: _describe(local) for local in slots}
    for local, row in rows.items():
        if local in safe:
            row["fails_over"] = True
        if loopback_slots(local.deployment.state, local.slot):
            row["needs_host"] = True
    return list(rows.values())


def _describe(local: LocalSlot) -> StayingSlot:
    return {"application": local.application, "slot": local.slot}
