"""Plan a data move on its source: find the group of slots, measure their data, and choose the target."""

from __future__ import annotations

from dataclasses import replace
from functools import partial

from gary.core.deployments.deployment import Deployment
from gary.core.deployments.replication.replicated_groups import group_with, replicated_slots
from gary.core.deployments.scheduling.suitability import assess
from gary.core.deployments.volumes.data_mounts import data_group, data_mounts, data_without_writer, omitted_mounts
from gary.core.deployments.volumes.data_moves import digest_of, obstacle
from gary.core.deployments.volumes.layer_data import reason_not_to_move
from gary.core.deployments.volumes.move_records import DataMove
from gary.core.io.data_requests import FindData
from gary.core.tasks import Future, TaskFailed, TimedOut
from gary.core.volumes.moves.node_interface import REQUEST_TIMEOUT_S, MovingNode, owner_of
from gary.core.volumes.moves.target_choice import move_targets, reason_for_no_target
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import DeploymentId, NodeId, Slot
from gary.protocol import operations as ops
from gary.protocol.reading import read_or_none
from gary.protocol.replies.volumes import DataCapacityReply
from gary.volumes.base import DataKind, FoundData

REPLY_S = 5.0
"""After this long, the client is told that planning continues, and asks again."""
PLAN_S = 30.0
"""How long a finished plan waits for the client's next request."""
PLANS_MAX = 16
TARGETS_ASKED_MAX = 8
MOUNTS_MAX = 256
_STATUS_HINT = "nothing was moved; 'gary status' shows the state of each replica"

_Key = tuple[DeploymentId, Slot, NodeId]


class Planner:
    """Plans moves. Measuring can take minutes, so a plan continues between the requests that ask for it."""

    def __init__(self, here: MovingNode) -> None:
        self._node = here
        self._plans: dict[_Key, Future[DataMove]] = {}

    async def plan(self, deployment: Deployment, slot: Slot, to: NodeId) -> DataMove | None:
        """Return the plan for moving ``slot``, or None if it is not ready yet. An empty ``to`` is any node.

        The planned move has no ID. Raises ``CommandError``.
        """
        tasks, key, move = self._node.tasks, (deployment.id, slot, to), _checked_move(deployment, self._node.node, slot)
        if (plan := self._plans.get(key)) is None:
            if len(self._plans) >= PLANS_MAX:
                raise CommandError(ErrorCode.UNAVAILABLE, "too many moves are being planned", "try again in a minute")
            plan = self._plans[key] = tasks.start(self._measure(deployment, move, to))
            plan.listen(lambda: tasks.sleep(PLAN_S).listen(partial(self._forget, key, plan)))
        try:
            return await tasks.timeout(tasks.shield(plan), REPLY_S)
        except TimedOut:
            return None
        finally:
            self._forget(key, plan)

    def _forget(self, key: _Key, plan: Future[DataMove]) -> None:
        if plan.is_done and self._plans.get(key) is plan:
            del self._plans[key]

    async def _measure(self, deployment: Deployment, move: DataMove, to: NodeId) -> DataMove:
        request = FindData(owner_of(self._node, deployment, move.slots), data_mounts(deployment.state, move.slots))
        try:
            data = await deployment.data_gate.read(request.owner.services, request)
        except TaskFailed as error:
            raise _refused(move, error.message) from error
        if not data:
            hint = "a placement constraint in the Compose file chooses the nodes of a stateless service"
            raise CommandError(ErrorCode.REFUSED, f"cannot move {move.slots[0]}: it has no data", hint)
        if len(data) > MOUNTS_MAX:
            raise _refused(move, f"it has more than {MOUNTS_MAX} volumes and writable paths")
        return await self._choose(deployment, replace(move, data=data), to)

    async def _choose(self, deployment: Deployment, move: DataMove, to: NodeId) -> DataMove:
        """Ask the suitable nodes, the best first, until one has the programs and the space for the copy."""
        here, state = self._node, deployment.state
        source = assess(here, state, move.slots, here.node).grade
        targets, refusals = move_targets(here, state, move.slots, to, source)
        size_bytes = sum(found.size_bytes for found in move.data if found.mount.kind is not DataKind.PATH)
        for node in targets[:TARGETS_ASKED_MAX]:
            refusals[node] = await self._lack_of_space(node, size_bytes)
            if not refusals[node]:
                return replace(move, target=node)
        raise _refused(move, reason_for_no_target(here, refusals))

    async def _lack_of_space(self, node: NodeId, size_bytes: int) -> str:
        try:
            reply = await self._node.tasks.call(node, ops.DATA_CAPACITY, {}, REQUEST_TIMEOUT_S)
        except CommandError as error:
            return error.message
        if read_or_none(DataCapacityReply, reply) is None:
            return "it sent an invalid reply"
        if (free := reply["free_bytes"]) < size_bytes:
            return f"the volumes need {size_bytes / 1e6:,.0f} MB, but {max(0, free) / 1e6:,.0f} MB is free"
        return ""


def _checked_move(deployment: Deployment, node: NodeId, slot: Slot) -> DataMove:
    """Return the move of the group of ``slot`` from ``node``, without sizes and target. Raises ``CommandError``."""
    state = deployment.state
    assert state.effective is not None
    slots = data_group(state, node, (slot,))
    data = tuple(map(FoundData, data_mounts(state, slots)))
    move = DataMove(node, "", "", 0, state.effective.instance, digest_of(state, slots), slots, data)
    if reason := reason_not_to_begin(deployment, move):
        raise _refused(move, reason)
    for omitted in omitted_mounts(state, slots):
        if omitted.is_data:
            message = f"cannot move {slot}: cannot copy the volume {omitted.name}, because {omitted.reason}"
            hint = "if every host sees the same data in it, list it in x-gary.same_everywhere"
            raise CommandError(ErrorCode.REFUSED, message, hint)
    return move


def reason_not_to_begin(deployment: Deployment, move: DataMove) -> str:
    """Return why the planned ``move`` cannot begin now, or an empty string if it can."""
    state = deployment.state
    if not deployment.sync.is_synced or not deployment.sync.is_synced_with_all:
        return "its node is still syncing with the other members; try again in a few seconds"
    for slot in move.slots:
        if slot in replicated_slots(state) or group_with(state, slot) is not None:
            return f"the data of {slot} is replicated, or is being moved into or out of replicated storage"
    if any(m.source == move.source and not set(m.slots).isdisjoint(move.slots) for m in state.data_moves.open):
        return "another move of it has not ended yet"
    for promise in state.promises_of(move.source):
        if promise.slot in move.slots and not (
            state.versions.is_current(promise) and state.versions.is_understood(promise.slot)
        ):
            return f"{promise.slot} is not up to date; wait until the update has finished, or deploy again"
    return (
        reason_not_to_move(state, move.slots)
        or data_without_writer(state, move.slots)
        or obstacle(state, deployment.view(), move)
    )


def _refused(move: DataMove, reason: str) -> CommandError:
    return CommandError(ErrorCode.REFUSED, f"cannot move {', '.join(move.slots)}: {reason}", _STATUS_HINT)
