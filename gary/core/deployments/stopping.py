"""Containers keep their networks until they exit.

A document stops mentioning a container as soon as the container is to stop: its promise is withdrawn or moves to the
next generation, or the deployment is removed. The host's network is therefore made from a state in which this node
still promises such a container. That state is local, and is never written.
"""

from __future__ import annotations

import sys
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace

from gary.core.deployments.reconciler import by_slot
from gary.core.deployments.state import Promise, PromiseState, State
from gary.identity import Claim, Generation, NodeId, Slot, service_of
from gary.runtime.base import Container, ContainerState


class NetworkState:
    """Remembers its last answer: a new ``State`` has to compute all its properties again."""

    def __init__(self) -> None:
        self._last: tuple[State, Sequence[Promise], State] | None = None

    def of(self, state: State, node: NodeId, boot_epoch: int, containers: Iterable[Container]) -> State:
        """``state`` with a promise for each of the ``containers`` of ``node`` that is stopping."""
        state = state.before_removal
        stopping = list(_promises(state, node, boot_epoch, containers))
        if not stopping:
            self._last = None
            return state
        if self._last is None or self._last[0] is not state or self._last[1] != stopping:
            slots = {promise.slot for promise in stopping}
            others = (one for one in state.promises if one.node != node or one.slot not in slots)
            self._last = state, stopping, replace(state, promises=(*others, *stopping))
        return self._last[2]


def _promises(state: State, node: NodeId, boot_epoch: int, containers: Iterable[Container]) -> Iterator[Promise]:
    """They get no traffic, and their claims lose against all others."""
    running = by_slot(one for one in containers if one.state is ContainerState.RUNNING)
    for slot, present in sorted(running.items()):
        fingerprints = {container.labels.fingerprint for container in present}
        if _is_covered(state, state.promise(node, slot), fingerprints):
            continue
        if (generation := _generation(state, slot, fingerprints)) is not None:
            claim = Claim(sys.maxsize, node)
            yield Promise(node, slot, claim, generation, boot_epoch, PromiseState.STARTING, reason="it is stopping")


def _is_covered(state: State, mine: Promise | None, fingerprints: set[str]) -> bool:
    """Whether the promise accounts for the running containers. With ``start-first`` it has a seat for each."""
    if mine is None or mine.state is PromiseState.WITHDRAWN:
        return False
    name = service_of(mine.slot)
    expected = (state.fingerprints.get((one, name)) for one in (mine.generation, state.effective) if one is not None)
    return mine.state is PromiseState.HEALTHY or not fingerprints.isdisjoint(expected)


def _generation(state: State, slot: Slot, fingerprints: set[str]) -> Generation | None:
    """The latest one that describes such a container."""
    alike = (one for one in state.specs if state.fingerprints.get((one, service_of(slot))) in fingerprints)
    return max(alike, key=lambda one: one.order, default=None)
