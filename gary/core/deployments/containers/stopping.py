"""Keep a stopping container connected to its networks until it exits.

The document stops listing a container as soon as the container is due to stop: its promise is withdrawn or moves to the
next generation, or the deployment is removed. So the host's network is configured from a modified state in which this
node still promises such a container. That state is local and never written.
"""

from __future__ import annotations

import sys
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace

from gary.core.deployments.containers.reconciler import by_slot
from gary.core.deployments.documents.promises import Promise, PromiseState
from gary.core.deployments.documents.state import State
from gary.model.identity import Claim, NodeId, service_of
from gary.model.reasons import Reason
from gary.runtime.base import Container, ContainerState


class NetworkState:
    """Adds stopping containers to a ``State``. Caches the last result, because a new ``State`` is costly."""

    def __init__(self) -> None:
        self._last: tuple[State, Sequence[Promise], State] | None = None

    def of(self, state: State, node: NodeId, boot_epoch: int, containers: Iterable[Container]) -> State:
        """Return ``state`` with an extra promise for each container on ``node`` that is stopping."""
        state = state.before_removal
        stopping = list(_promises(state, node, boot_epoch, containers))
        if not stopping:
            self._last = None
            return state
        if self._last is None or self._last[0] is not state or self._last[1] != stopping:
            slots = {promise.slot for promise in stopping}
            others = (promise for promise in state.promises if promise.node != node or promise.slot not in slots)
            self._last = state, stopping, replace(state, promises=(*others, *stopping))
        return self._last[2]


def _promises(state: State, node: NodeId, boot_epoch: int, containers: Iterable[Container]) -> Iterator[Promise]:
    """Yield a placeholder promise for each stopping container. It gets no traffic and loses to all other promises."""
    running = by_slot(container for container in containers if container.state is ContainerState.RUNNING)
    for slot, present in sorted(running.items()):
        fingerprints = {container.labels.fingerprint for container in present}
        if _is_covered(state, state.promise(node, slot), fingerprints):
            continue
        if (generation := state.versions.generation_of(slot, fingerprints)) is not None:
            claim = Claim(sys.maxsize, node)
            yield Promise(
                node,
                slot,
                claim,
                generation,
                boot_epoch,
                PromiseState.STARTING,
                reason=Reason("the container is stopping"),
            )


def _is_covered(state: State, own: Promise | None, fingerprints: set[str]) -> bool:
    """Whether the slot's promise already accounts for its running containers. With ``start-first`` it covers both."""
    if own is None or own.state is PromiseState.WITHDRAWN:
        return False
    name = service_of(own.slot)
    expected = (
        state.versions.fingerprints.get((generation, name))
        for generation in (own.generation, state.effective)
        if generation is not None
    )
    return own.state is PromiseState.HEALTHY or not fingerprints.isdisjoint(expected)
