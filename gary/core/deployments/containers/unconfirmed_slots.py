"""Keep this node from starting replicas that a member with a refused version of Gary may have taken over.

After a start, the agent knows only the promises on its disk. A refused member cannot send what has changed since.
"""

from __future__ import annotations

import math
from collections.abc import Iterable

from gary.core.deployments.containers.reconciler import Containers
from gary.core.deployments.documents.state import State
from gary.core.deployments.next_evaluation import WakeUp
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.deployments.volumes.home_nodes import places
from gary.model.identity import Slot
from gary.runtime.base import ContainerState
from gary.spec import Mode, Service

CATCH_UP_S = 5.0
"""How long the wait outlasts the refusal. The member sends its changes meanwhile, or is found to be restarting."""


class UnconfirmedSlots:
    """Those of the slots ``promised`` before the agent started that have not been seen running since."""

    def __init__(self, promised: Iterable[Slot]) -> None:
        self.slots = set(promised)
        self._until = -math.inf

    def observe(
        self, containers: Containers, now: float, wake_up: WakeUp, *, is_refusing: bool, is_synced: bool
    ) -> None:
        """``is_refusing``: a member is refused. ``is_synced``: all members have sent their changes, or timed out."""
        self._until = math.inf if is_refusing else min(self._until, now + CATCH_UP_S)
        if now < self._until:
            wake_up.by(self._until)
            present = (container for each in containers.values() for container in each)
            self.slots -= {each.labels.slot for each in present if each.state is ContainerState.RUNNING}
        elif is_synced or self._until > -math.inf:
            self.slots.clear()

    def must_wait(self, state: State, view: ClusterView, slot: Slot, service: Service) -> bool:
        """A replica that can run only on this node does not wait."""
        is_waiting = self._until > -math.inf and slot in self.slots
        return is_waiting and service.mode is not Mode.GLOBAL and not places(state, view, slot)
