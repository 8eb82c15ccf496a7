"""The progress of draining this node: which replicas must still move, and which stay because of their data or needs."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

from gary.core.deployments.deployment import Deployment
from gary.core.deployments.scheduling.handover import has_replacement
from gary.model.identity import NodeId, Slot, slot_order
from gary.model.reasons import ReasonCode
from gary.runtime.base import ContainerState


@dataclass(frozen=True, slots=True)
class LocalSlot:
    """A slot of one of this node's deployments."""

    deployment: Deployment
    slot: Slot

    @property
    def application(self) -> str:
        return self.deployment.name

    def __str__(self) -> str:
        return f"{self.application}/{self.slot}"


def _without_drills(deployments: Iterable[Deployment]) -> list[Deployment]:
    """A drill neither moves nor has data that an operator must keep."""
    return sorted((each for each in deployments if not each.state.drill), key=lambda each: each.name)


def staying_slots(deployments: Iterable[Deployment]) -> list[LocalSlot]:
    """Return the stateful slots that a drain leaves on this node, by application, whether they run or not."""
    return [
        LocalSlot(deployment, slot)
        for deployment in _without_drills(deployments)
        for slot in deployment.handover.staying_slots(deployment.state)
    ]


def anchored_slots(deployments: Iterable[Deployment], node: NodeId) -> list[tuple[LocalSlot, str]]:
    """Return the slots without data that a drain leaves on ``node``, by application, each with the reason."""
    return [
        (LocalSlot(each, own.slot), reason)
        for each in _without_drills(deployments)
        for own in each.state.promises_of(node)
        if own.reason_code is not ReasonCode.COMPLETED and not each.handover.is_stateful(each.state, own.slot)
        if (reason := each.handover.anchors.reason_to_stay(each.state, own.slot))
    ]


def unfinished_slots(deployments: Iterable[Deployment], node: NodeId) -> list[LocalSlot]:
    """Return the slots that the draining ``node`` must still hand over, stop or reserve, by application.

    A container that has completed is not waited for, because nothing is lost if its host goes down.
    """
    found = []
    for deployment in _without_drills(deployments):
        state, handover = deployment.state, deployment.handover
        own = state.promises_of(node)
        containers = deployment.local_slots.containers()
        slots = {slot for slot in containers if any(c.state is ContainerState.RUNNING for c in containers[slot])}
        slots -= {promise.slot for promise in own}
        for promise in own:
            must_move = (
                not handover.stays_when_drained(state, promise.slot) and promise.reason_code is not ReasonCode.COMPLETED
            )
            if must_move or handover.must_reserve(state, promise.slot) is not promise.is_reserved:
                slots.add(promise.slot)
        found += [LocalSlot(deployment, slot) for slot in sorted(slots, key=slot_order)]
    return found


def has_unmoved_replicas(deployments: Iterable[Deployment], node: NodeId) -> bool:
    """Whether ``node`` still has a stateless replica that it has offered to other nodes."""
    return any(
        promise.yielding
        and promise.reason_code is not ReasonCode.COMPLETED
        and not deployment.handover.is_stateful(deployment.state, promise.slot)
        for deployment in _without_drills(deployments)
        for promise in deployment.state.promises_of(node)
    )


def needs_another_node(local: LocalSlot, node: NodeId) -> bool:
    """Whether ``node`` has offered the slot, and keeps running it until another node has taken it over."""
    return any(promise.slot == local.slot and promise.yielding for promise in local.deployment.state.promises_of(node))


def is_stopping(local: LocalSlot, node: NodeId) -> bool:
    """Whether ``node`` has given up an unfinished slot, so that only its container remains to be stopped."""
    return all(promise.slot != local.slot for promise in local.deployment.state.promises_of(node))


def is_advancing(local: LocalSlot, node: NodeId) -> bool:
    """Whether an unfinished slot is making progress: its replacement starts, its job runs, or its container stops."""
    deployment, slot = local.deployment, local.slot
    is_replaced = has_replacement(deployment.state, deployment.view(), slot)
    return is_replaced or deployment.handover.is_running_job(slot) or is_stopping(local, node)
