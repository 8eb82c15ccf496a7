"""Handles ``gary leave``: drains this node, hands over its deployments, and leaves the cluster."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

from gary.core.commands.command import Command
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.node_names import counted, listed
from gary.core.commands.release_data import check_no_data_left_behind, release, slots_with_data_on
from gary.core.commands.replication.node_removal import check_may_leave, groups_without
from gary.core.commands.stuck_handovers import explain_stuck
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.documents.state import Promise
from gary.core.failover.records import Stage
from gary.core.replication.grades import Grade
from gary.core.replication.operations import Handover
from gary.core.rpc import Responder
from gary.errors import CommandError, ErrorCode
from gary.identity import NodeId, Slot
from gary.shell_commands import shell_command

if TYPE_CHECKING:
    from gary.core.replication.group import Group

LEAVE_WAIT_S = 120.0
POLL_S = 0.25
HOLDER_WAIT_S = 30.0
"""How long ``--abandon-data`` waits for a holder that has a copy and cannot run the services."""


class LeaveCommands:
    """Leaves the cluster. ``leave`` is accepted only on this node's own API socket."""

    def __init__(self, here: CommandedNode) -> None:
        self._node = here
        self._leaving: Responder | None = None
        self._handovers: dict[Group, Handover] = {}

    def leave(self, command: Command) -> None:
        here = self._node
        if self._leaving is not None:
            raise CommandError(
                ErrorCode.CONFLICT, "this node is already leaving the cluster", "wait for the current attempt to finish"
            )
        if here.cluster.is_isolated and not here.is_expelled:
            known = len(here.swim.members()) > 1
            message = (
                "cannot leave: no other node is reachable to take over this node's replicas"
                if known
                else "cannot leave: this node is not in a cluster"
            )
            hint = "bring another node back online first, or just stop the agent, which leaves its containers running"
            raise CommandError(ErrorCode.REFUSED, message, hint)
        if not here.is_expelled:
            self._release_data(command)
        timeout = command.arguments.get("timeout_s")
        until = here.clock.now + (float(timeout) if isinstance(timeout, int | float) else LEAVE_WAIT_S)
        self._set_leaving(command.responder)
        if here.is_expelled:
            # The other nodes have already replaced this node's replicas, and accept no handover from it.
            here.events.tell("leave", "stopping this node's replicas")
            here.abandon()
        else:
            here.events.tell("leave", "moving this node's replicas to other nodes")
            self._announce_copies(command.responder)
        self._watch_leaving(command.responder, until, "")

    def _announce_copies(self, responder: Responder) -> None:
        here = self._node
        for local in (group.local for group in here.replicator.all_groups()):
            if here.node in local.record.holders and not local.record.is_ended:
                name = f"{local.deployment.name}/{local.saved.store.name}"
                responder.item(
                    {"message": f"the copy of {name} on this node will be replaced, if another node can keep it"}
                )

        for group in groups_without(here, here.node):
            if group.warning and not (group.is_home and group.outage):
                responder.item({"message": f"warning: {group.warning}"})

    def _set_leaving(self, responder: Responder | None) -> None:
        self._leaving = responder
        self._node.advertising.is_leaving = responder is not None
        self._node.announce_offers()

    def _release_data(self, command: Command) -> None:
        """Release the replicas whose data is on this node, so that they can start elsewhere.

        A replicated group is handed over to a holder. Raises ``CommandError`` if there are such replicas without
        ``--abandon-data``, or if a group needs this node.
        """
        here, self._handovers = self._node, {}
        if not command.has_flag("abandon_data"):
            check_no_data_left_behind(here.deployments.values(), here.node)
            check_may_leave(here, abandons_data=False)
            return
        self._check_still_home()
        check_may_leave(here, abandons_data=True)
        for group in here.replicator.all_groups():
            if group.local.voter.is_home and group.local.spec is not None and (holder := _holder_for(group)):
                failed = Handover(began_at=here.clock.now, error="its data is not ready on this node")
                self._handovers[group] = group.hand_over(holder) if group.local.saved.stage is Stage.READY else failed
        for deployment in here.deployments.values():
            moving = {slot for g in self._handovers if g.local.deployment is deployment for slot in g.local.slots}
            self._abandon(deployment, set(slots_with_data_on(deployment, here.node)) - moving)

    def _abandon(self, deployment: Deployment, slots: Iterable[Slot], to: NodeId = "") -> None:
        here, draft = self._node, deployment.document.draft()
        for slot in sorted(slots):
            release(draft, deployment.state, slot, to)
            if slot in deployment.handover.anonymous:
                draft.release(here.node, slot)
            here.events.tell(
                "leave", "the replica's data is left behind on this host", deployment=deployment.name, slot=slot
            )
        deployment.write(draft, here.clock.now)
        here.evaluate(deployment.id)

    def _abandon_failed_handovers(self, responder: Responder) -> None:
        """Let the groups that cannot send their last writes continue from a holder's copy."""
        for group, handover in list(self._handovers.items()):
            local, error = group.local, handover.error or group.home.failure()
            report = local.report_of(handover.target)
            if report is not None and report.newest and local.now >= handover.began_at + HOLDER_WAIT_S:
                grade, reason = local.fitness(handover.target)
                error = error or (reason if grade is Grade.UNABLE else "")
            if error and local.voter.is_home and (holder := _holder_for(group)):
                del self._handovers[group]
                handover.end(error)
                name = f"{local.deployment.name}/{local.saved.store.name}"
                responder.item({"message": f"{name} continues from the last copy on {local.name(holder)}: {error}"})
                slots = set(slots_with_data_on(local.deployment, self._node.node)).intersection(local.slots)
                self._abandon(local.deployment, slots, holder)

    def _check_still_home(self) -> None:
        """Raise ``CommandError`` if another node may have taken over data that this node would abandon."""
        for group in self._node.replicator.all_groups():
            local = group.local
            is_listed = local.saved.store.name in slots_with_data_on(local.deployment, self._node.node)
            is_sure = local.voter.is_home and (group.lease.is_held or not local.saved.is_fenced)
            if is_listed and len(local.record.all_voters) > 1 and not is_sure:
                name = f"{local.deployment.name}/{local.saved.store.name}"
                message = f"cannot abandon the data of {name}: this node has no lease, so another one may serve it"
                hint = shell_command(
                    "wait until its voters are reachable; if they are lost, run: gary promote {} --force", name
                )
                raise CommandError(ErrorCode.REFUSED, message, hint)

    def cancel(self, responder: Responder) -> None:
        """Stay in the cluster, if ``responder`` belongs to a cancelled leave command."""
        if self._leaving is responder:
            self._set_leaving(None)

    def _watch_leaving(self, responder: Responder, until: float, last_message: str) -> None:
        """Poll until this node is drained, then leave the cluster. Give up and stay at the deadline ``until``.

        ``last_message`` is the progress message that the client received last.
        """
        here = self._node
        if responder.is_cancelled or self._leaving is not responder:
            return
        self._abandon_failed_handovers(responder)
        remaining = self._remaining_work()
        if not remaining:
            here.leave_cluster(lambda: responder.end({"left": True, "message": "left the cluster"}))
        elif here.clock.now >= until:
            self._give_up(responder, remaining)
        else:
            if remaining != last_message:
                responder.item({"message": remaining})
            here.clock.after(POLL_S, lambda now: self._watch_leaving(responder, until, remaining))

    def _remaining_work(self) -> str:
        """Describe what this node still has to move or stop before it can leave. Empty if nothing is left."""
        here = self._node
        if here.deployments:
            slots, documents = len(self._promises()), len(here.deployments)
            if not slots and any(
                item.is_held for id in here.deployments for item in here.supply.content_of(id).items.values()
            ):
                return f"{counted(documents, 'deployment')} with images to hand over"
            return f"{counted(slots, 'replica')} and {counted(documents, 'deployment')} to hand over"
        # Containers may remain from deployments that this node has lost. Other nodes decide whether they must stop.
        containers = here.engines.containers()
        if containers:
            return f"{counted(len(containers), 'container')} to stop"
        # Changes are sent to other nodes only after they are on disk, so pending writes would be lost.
        return "waiting for disk writes to finish" if len(here.write_queue) else ""

    def _promises(self) -> list[Promise]:
        here = self._node
        return [promise for held in here.deployments.values() for promise in held.state.promises_of(here.node)]

    def _give_up(self, responder: Responder, remaining: str) -> None:
        """Abort a leave that has timed out, and report which replicas could not be moved and why."""
        here = self._node
        containers = [] if here.deployments else here.engines.containers()
        slots = [promise.slot for promise in self._promises()] or [container.labels.slot for container in containers]
        message = f"timed out leaving the cluster ({remaining}{': ' + listed(slots) if slots else ''})"
        if containers:
            hint = (
                "if these containers are no longer needed, remove them with 'docker rm --force', which keeps "
                "their volumes"
            )
            self._stay(responder, message, hint)
            return
        stuck = [held for held in here.deployments.values() if held.state.promises_of(here.node)]
        hint = "'gary status' shows where each replica runs"
        explain_stuck(here, stuck, lambda why: self._stay(responder, message + why, hint))

    def _stay(self, responder: Responder, why: str, hint: str) -> None:
        if self._leaving is responder:
            self._set_leaving(None)
            message = f"{why}; this node stays in the cluster"
            responder.fail(CommandError(ErrorCode.TIMEOUT, message, f"{hint}; or use a longer --timeout"))


def _holder_for(group: Group) -> NodeId:
    """Return the best holder that is up, even if it is not ready to take over yet, or an empty string."""
    local = group.local
    up = {node: local.report_of(node) for node in sorted(local.record.holders) if node in local.here.cluster.alive}
    usable = (node for node, report in up.items() if report is None or report.newest or not report.problem)
    return group.home.best_holder() or next(usable, "")
