"""The data that services have on hosts: releasing a slot from its data, and what a node leaves behind."""

from __future__ import annotations

from collections.abc import Iterable

from gary import formats
from gary import spec as specs
from gary.core.commands.command import Command, Json
from gary.core.commands.node import CommandedNode
from gary.core.commands.node_names import listed, node_called
from gary.core.commands.preconditions import check_not_expelled
from gary.core.deployments.assignment import SlotAssignment, is_believed_healthy
from gary.core.deployments.deployment import Deployment
from gary.core.deployments.document import Draft
from gary.core.deployments.home_nodes import HOMES_SINCE, home_of
from gary.core.deployments.placement import refusal, requirement
from gary.core.deployments.state import Move, PromiseState, State
from gary.errors import CommandError, ErrorCode
from gary.identity import NodeId, Slot
from gary.spec import Mount, Spec
from gary.spec.data import UNKNOWN, is_seeded


class DataCommands:
    def __init__(self, here: CommandedNode) -> None:
        self._node = here

    def release(self, command: Command, deployment: Deployment) -> None:
        """Let a slot start without its data. With ``to``, it moves to that node and uses the data there."""
        here, state, slot = self._node, deployment.state, command.text("slot")
        situation = deployment.situation()
        if slot not in situation and slot not in state.at_home:
            raise CommandError(ErrorCode.NOT_FOUND, f"there is no slot {slot!r}", "'gary status' lists the slots")
        to = ""
        if command.arguments.get("to"):
            to = node_called(command.text("to"), {node: here.cluster.display_name(node) for node in here.cluster.alive})
            self._check_that_it_can_move(state, slot, to)
        elif slot in situation:
            self._check_that_it_waits(deployment, situation[slot])
        check_not_expelled(here)
        answer: Json = {
            "released": slot,
            "to": here.cluster.display_name(to) if to else None,
            "left": self._left(state, slot),
        }
        if beginnings := _beginnings(state, slot):
            answer["notes"] = beginnings
        draft = deployment.document.draft()
        release(draft, state, slot, to)
        deployment.write(draft, here.clock.now, lambda at: command.responder.end(answer))
        deployment.evaluate(here.clock.now)

    def _check_that_it_can_move(self, state: State, slot: Slot, to: NodeId) -> None:
        here, service = self._node, state.service(slot)
        name = here.cluster.display_name(to)
        if service is None or not state.has_data(slot):
            message = f"{slot} has no data that would bind it to a node"
            raise CommandError(ErrorCode.REFUSED, message, "a constraint in the file says where it runs")
        if state.format < HOMES_SINCE:
            older = formats.last_version_without(HOMES_SINCE)
            message = f"{state.name} may have to be read by Gary {older}, which knows nothing of that"
            raise CommandError(ErrorCode.REFUSED, message, "'gary upgrade' says how the upgrade ends")
        if home_of(state, slot) == to:
            raise CommandError(
                ErrorCode.CONFLICT, f"the data of {slot} are at {name} already", "'gary status' shows it"
            )
        room = here.advertising.room() if to == here.node else here.cluster.advertised(to)
        reason = "it has not introduced itself yet" if room is None else refusal(requirement(service), room)
        if reason:
            raise CommandError(ErrorCode.REFUSED, f"{name} cannot take {slot}: {reason}", "it stays where it is")

    def _check_that_it_waits(self, deployment: Deployment, situation: SlotAssignment) -> None:
        here, slot, holder = self._node, situation.slot, situation.holder
        # A failing slot may be waiting for anonymous volumes, of which only its host knows.
        fails = holder is not None and holder.state is PromiseState.FAILING
        if not (situation.places or situation.held or fails):
            message = f"{slot} is not reserved for a node"
            raise CommandError(ErrorCode.CONFLICT, message, "'gary status' shows who keeps it")
        if holder is not None and is_believed_healthy(holder, deployment.view()):
            message = f"{slot} runs well at {here.cluster.display_name(holder.node)}, where its data are"
            raise CommandError(
                ErrorCode.CONFLICT, message, "--to HOST restarts it there, EMPTY unless you have copied its data first"
            )

    def _left(self, state: State, slot: Slot) -> list[Json]:
        """The data that the slot leaves behind, and where they are."""
        home = state.at_home.get(slot)
        if home is None:
            return []
        return [{"node": home.node, "node_name": home.host, "sources": list(home.sources)}]


def _beginnings(state: State, slot: Slot) -> list[str]:
    """What a released slot finds at the paths that lay beside the Compose file."""
    service = state.service(slot)
    seeds = () if service is None else (mount for mount in service.mounts if is_seeded(service, mount))
    return [f"on a host without {mount.source} it {_beginning(mount)}" for mount in seeds]


def _beginning(mount: Mount) -> str:
    if mount.payload is not None:
        return "starts with what went along when that was deployed"
    return "does not start: that never went along" if mount.imprint == UNKNOWN else "starts with an empty directory"


def release(draft: Draft, state: State, slot: Slot, to: NodeId = "") -> None:
    """Write that ``slot`` is no longer bound to the node that has its data, but to ``to`` if that is given."""
    if state.format >= HOMES_SINCE and (state.has_data(slot) or slot in state.at_home):
        draft.move(Move(slot, state.next_turn(slot), to))
        return
    for promise in state.standing.get(slot, ()):
        draft.release(promise.node, slot)


def notes_on(old: Spec | None, new: Spec) -> list[str]:
    """Warnings about services that are new or have more replicas now, and whose replicas share no data."""
    notes: list[str] = []
    for service in new.services:
        before = None if old is None else old.service(service.name)
        has_more = before is None or (service.replicas, service.share_data) > (before.replicas, before.share_data)
        if has_more and service.replicas > 1 and not service.share_data and specs.has_home(service):
            notes.append(
                f"replicas of {service.name} on different hosts do not share {listed(specs.sources(service))}; "
                "with x-gary: {share_data: true} all run on one host and do"
            )
    return notes


def slots_at_home(deployment: Deployment, node: NodeId) -> list[Slot]:
    """The slots that would start without their data if ``node`` were gone, running or not."""
    state = deployment.state
    promised = {promise.slot for promise in state.promises_of(node)}
    stated = {slot for slot, home in state.at_home.items() if home.node == node}
    return sorted(slot for slot in promised | stated if home_of(state, slot) == node)


def check_that_nothing_stays_behind(deployments: Iterable[Deployment], node: NodeId) -> None:
    """Raises ``CommandError`` if ``node`` has data of a service and is about to leave."""
    left = [f"{deployment.name}/{slot}" for deployment in deployments for slot in slots_at_home(deployment, node)]
    if left:
        message = f"the data of {listed(left)} would stay behind on this host"
        hint = (
            f"scale the service to 0, copy its data to another host, run 'gary release {left[0]} --to HOST' and "
            "scale it up again; with --abandon-data it starts EMPTY on another host"
        )
        raise CommandError(ErrorCode.REFUSED, message, hint)
