"""Handles ``gary drain`` and ``gary undrain``.

The node that gets the command polls the node to be drained, which may be itself. So a lost message or a restart of that
agent only delays the command. To drain another node, a node must prove that it holds the CA key, as for an expulsion.

The reply names a deployment's slots only to its members and operators (rule 2). For other deployments it has just the
ID, with which the client can ask the drained node in a signed command.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from gary.core.commands.command import Command, Json
from gary.core.commands.deployment_lookup import command_recipients
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.node_names import counted, find_node, listed
from gary.core.commands.preconditions import check_not_expelled, is_peer
from gary.core.commands.replication.node_removal import groups_without
from gary.core.commands.status_json import validate_report
from gary.core.commands.stuck_handovers import explain_stuck
from gary.core.commands.trust import require_ca_key
from gary.core.deployments.containers.connection_draining import HEARING_S_MAX, Wait
from gary.core.deployments.deployment import Deployment
from gary.core.drain_progress import LocalSlot, needs_another_node, staying_slots, unfinished_slots
from gary.core.stored_records import put_drained
from gary.core.trust.keys import is_signed
from gary.errors import CommandError, ErrorCode
from gary.identity import NodeId
from gary.shell_commands import shell_command
from gossip import Status

DRAIN_NODE = "drain_node"
"""The request between nodes. With ``drained`` it changes the node's state, and it always reports the progress."""
DRAIN_WAIT_S = 120.0
UNDRAIN_WAIT_S = 15.0
REQUEST_WAIT_S = 3.0
POLL_S = 0.25
_PURPOSE = b"gary drain "
_REPORT: Json = {
    "drained": bool,
    "moving": int,
    "is_done": bool,
    "is_stranded": bool,
    "staying": [{"application": str, "slot": str}],
    "withheld": [str],
    "warnings": [str],
    "detail": str,
}

OnReport = Callable[[Json], None]


class DrainCommands:
    """Drains and undrains this node, and asks other nodes to do so."""

    def __init__(self, here: CommandedNode) -> None:
        self._node = here
        self._replication: tuple[list[Wait], float] | None = None
        """The waits for other members to store the finished drain, and when they time out."""

    # Commands of operators

    def drain(self, command: Command) -> None:
        wait_s = command.seconds("timeout_s", DRAIN_WAIT_S)
        _DrainWatch(self._node, self._serve, command, self._target(command), wait_s, is_drained=True).poll()

    def undrain(self, command: Command) -> None:
        _DrainWatch(self._node, self._serve, command, self._target(command), UNDRAIN_WAIT_S, is_drained=False).poll()

    def staying(self, command: Command, deployment: Deployment) -> None:
        """Reply with the deployment's stateful slots on this node."""
        command.responder.end({"staying": [*map(_describe, staying_slots([deployment]))]})

    def _target(self, command: Command) -> NodeId:
        here = self._node
        check_not_expelled(here)
        if not command.arguments.get("node"):
            return here.node
        members = (member.node for member in here.swim.members() if member.status is not Status.LEFT)
        node = find_node(command.text("node"), {node: here.cluster.display_name(node) for node in members})
        if node not in here.cluster.alive:
            message = f"cannot {command.operation} {here.cluster.display_name(node)}: the node is down or unreachable"
            raise CommandError(ErrorCode.UNAVAILABLE, message, "try again when 'gary nodes' shows it as alive")
        if node != here.node:
            require_ca_key(here)
        return node

    # The node that is drained

    def requested(self, command: Command) -> None:
        """Serve the request ``DRAIN_NODE`` of another node."""
        here, signature = self._node, command.arguments.get("signature")
        message = _signed_message(here, command.asker, here.node)
        if not isinstance(signature, bytes) or not is_signed(here.standing.ledger.present.public, message, signature):
            here.counters["requests_refused"] += 1
            raise CommandError(
                ErrorCode.REFUSED,
                "the request is not signed with the cluster's current CA key",
                "if the CA was just rotated, try again in a few seconds",
            )
        self._serve(command.asker, command.arguments, command.responder.end)

    def _serve(self, asker: NodeId, arguments: Mapping[str, Any], done: OnReport) -> None:
        here, wanted = self._node, arguments.get("drained")
        if not isinstance(wanted, bool):
            self._report(asker, arguments, done)
            return

        def stored(now: float) -> None:
            self._replication = None
            if here.advertising.is_drained is not wanted:
                here.advertising.is_drained = wanted
                what = "drained, and takes no new replicas" if wanted else "no longer drained"
                here.events.tell("drain", f"this node is {what} (requested on {here.cluster.display_name(asker)})")
                here.announce_offers()
            self._report(asker, arguments, done)

        here.persist([put_drained(is_drained=wanted)], stored)

    def _report(self, asker: NodeId, arguments: Mapping[str, Any], done: OnReport) -> None:
        here, operator = self._node, arguments.get("operator")
        if not here.advertising.is_drained:
            done({"drained": False})
            return

        def may_see(deployment: Deployment) -> bool:
            is_member = asker == here.node or is_peer(deployment, asker)
            return is_member and (not operator or any(key == operator for key in deployment.state.operators))

        unfinished, staying = (
            unfinished_slots(here.deployments.values(), here.node),
            staying_slots(here.deployments.values()),
        )
        is_offering = any(needs_another_node(local, here.node) for local in unfinished)
        report: Json = {
            "drained": True,
            "moving": len(unfinished),
            "is_done": self._is_done(has_unfinished=bool(unfinished)),
            "is_stranded": is_offering and not here.cluster.has_accepting_peer,
            "staying": [_describe(local) for local in staying if may_see(local.deployment)],
            "withheld": sorted({local.deployment.id for local in staying if not may_see(local.deployment)}),
        }
        stopped = (g for g in groups_without(here, here.node) if g.lacks_majority or (g.lacks_copy and not g.is_home))
        hidden = "a replicated service of another application cannot run"
        outages = sorted({group.outage if may_see(group.deployment) else hidden for group in stopped})
        report["warnings"] = [f"while {here.settings.name} is down, {outage}" for outage in outages]
        named = [local for local in unfinished if may_see(local.deployment)]
        if not named or arguments.get("explain") is not True:
            done(report)
            return
        names = listed([*map(str, named)])
        stuck = list(dict.fromkeys(local.deployment for local in named))
        explain_stuck(here, stuck, lambda why: done({**report, "detail": f": {names}{why}"}))

    def _is_done(self, *, has_unfinished: bool) -> bool:
        """Whether the host may go down: nothing is left to move, and the other members have stored that."""
        here = self._node
        if has_unfinished or any(map(self._node.addresses.is_handing_over, self._node.deployments)):
            self._replication = None
            return False
        if self._replication is None:
            until = here.clock.now + HEARING_S_MAX
            self._replication = [deployment.when_replicated(until) for deployment in here.deployments.values()], until
        waits, until = self._replication
        return here.clock.now >= until or all(is_over() for is_over in waits)


class _DrainWatch:
    """One ``gary drain`` or ``gary undrain``: sets the state of ``node``, and polls it until that has taken effect."""

    def __init__(
        self,
        here: CommandedNode,
        serve: Callable[[NodeId, Mapping[str, Any], OnReport], None],
        command: Command,
        node: NodeId,
        wait_s: float,
        *,
        is_drained: bool,
    ) -> None:
        self._here = here
        self._serve = serve
        self._command = command
        self._responder = command.responder
        self._node = node
        self._name = here.cluster.display_name(node)
        self._is_drained = is_drained
        self._until = here.clock.now + wait_s
        self._is_stored = False
        self._is_giving_up = False
        self._moving = 0
        self._deadline = here.clock.after(wait_s + 2 * REQUEST_WAIT_S, self._time_out)

    def poll(self, now: float = 0.0) -> None:
        here = self._here
        if self._responder.is_cancelled:
            self._end()
        if self._deadline == 0:
            return
        arguments: Json = {"operator": self._command.operator, "explain": self._is_giving_up}
        if not self._is_stored:
            arguments["drained"] = self._is_drained
        if self._node == here.node:
            self._serve(here.node, arguments, self._heard)
            return
        secret = here.standing.current_ca_key
        signature = b"" if secret is None else secret.key.sign(_signed_message(here, here.node, self._node))
        try:
            here.requests.ask(
                self._node,
                DRAIN_NODE,
                {**arguments, "signature": signature},
                here.clock.now,
                timeout_s=REQUEST_WAIT_S,
                heard=lambda item, last: self._heard(validate_report(item, _REPORT)),
                failed=self._failed,
            )
        except CommandError as error:
            self._failed(error)

    def _heard(self, report: Json) -> None:
        clock, moving = self._here.clock, report.get("moving", 0)
        self._is_stored = True
        if report.get("drained") is not self._is_drained:
            message = f"another command has {'undrained' if self._is_drained else 'drained'} {self._name} meanwhile"
            self._fail(CommandError(ErrorCode.CONFLICT, message, "'gary nodes' shows which nodes are drained"))
        elif not self._is_drained or report.get("is_done"):
            self._end()
            self._responder.end(self._result(report))
        elif self._is_giving_up and moving:
            self._fail(self._unfinished(report))
        else:
            if moving and moving != self._moving:
                self._responder.item({"message": f"{counted(moving, 'replica')} to move or stop", "moving": moving})
            self._moving = moving
            self._is_giving_up = clock.now >= self._until or report.get("is_stranded", False)
            clock.after(POLL_S, self.poll)

    def _result(self, report: Json) -> Json:
        result: Json = {"node": self._node, "name": self._name, "drained": self._is_drained}
        if not self._is_drained:
            return result
        if warnings := report.get("warnings"):
            result["warnings"] = warnings
        holders = command_recipients(self._here, [self._node])
        withheld = [{"deployment": id, "holders": holders} for id in report.get("withheld", ())]
        return {**result, "staying": report.get("staying", []), "withheld": withheld}

    def _unfinished(self, report: Json) -> CommandError:
        remaining = f"{counted(report.get('moving', 0), 'replica')} not moved yet{report.get('detail', '')}"
        undo = shell_command("gary undrain {}", self._name)
        hint = f"the node stays drained, and its replicas keep running until they can move; to undo that, run: {undo}"
        if report.get("is_stranded"):
            message = f"cannot finish draining {self._name}: no other node accepts replicas ({remaining})"
            return CommandError(ErrorCode.CONFLICT, message, hint)
        return CommandError(ErrorCode.TIMEOUT, f"timed out draining {self._name} ({remaining})", hint)

    def _failed(self, error: CommandError) -> None:
        if error.code in (ErrorCode.TIMEOUT, ErrorCode.UNAVAILABLE):
            self._here.clock.after(POLL_S, self.poll)
            return
        message = f"cannot {self._command.operation} {self._name}: {error.message}"
        self._fail(CommandError(error.code, message, error.hint or "upgrade Gary on that node to 0.14.0 or later"))

    def _time_out(self, now: float) -> None:
        message = f"{self._name} has not confirmed the {self._command.operation} in time"
        hint = "'gary nodes' shows whether the node is drained; to check its disk and network, run 'gary doctor' there"
        self._fail(CommandError(ErrorCode.TIMEOUT, message, hint))

    def _fail(self, error: CommandError) -> None:
        self._end()
        self._responder.fail(error)

    def _end(self) -> None:
        self._here.clock.forget(self._deadline)
        self._deadline = 0


def _signed_message(here: CommandedNode, asker: NodeId, target: NodeId) -> bytes:
    """Return what the CA key signs. The transport authenticates ``asker``, so no other node can reuse the signature."""
    return _PURPOSE + here.standing.ledger.cluster + asker.encode() + target.encode()


def _describe(local: LocalSlot) -> Json:
    return {"application": local.application, "slot": local.slot}
