"""The entries in a deployment's document about rolling updates and automatic rollbacks."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum
from functools import cached_property

from gary.core.deployments.generations.history_records import AUTOMATIC, HistoryRecord
from gary.model.identity import Generation, NodeId, Slot


class UpdateStage(StrEnum):
    """The stage of a slot's update. It advances in this order, but a crash during the rollout fails it again."""

    OPEN = "open"
    FAILED = "failed"
    OVER = "over"


@dataclass(frozen=True, slots=True)
class UpdateStatus:
    """A node's record of the progress of one slot's update to ``generation``.

    ``replaces``: the generation of the old container on this node. ``before``: the last generation that ran
    successfully on the slot, which is the rollback target. ``has_crashed``: the new container has crashed, which fails
    the command whatever happens later. ``is_server``: it replaces a server, so it has failed if it finishes.
    ``rollback_refusal``: why the checks of a deploy have refused the automatic rollback.
    """

    node: NodeId
    slot: Slot
    generation: Generation
    replaces: Generation
    before: Generation
    stage: UpdateStage
    reason: str = ""
    has_crashed: bool = False
    is_server: bool = False
    rollback_refusal: str = ""


@dataclass(frozen=True, slots=True)
class Rollback:
    """A node's record that a service's update to generation ``origin`` failed and was rolled back to ``before``."""

    node: NodeId
    service: str
    origin: Generation
    before: Generation
    reason: str


@dataclass(frozen=True)
class Updates:
    """``State.updates``. The fields are those of ``State``."""

    trials: tuple[UpdateStatus, ...]
    rollbacks: tuple[Rollback, ...]
    effective: Generation | None
    removed: frozenset[str]
    history: Mapping[Generation, HistoryRecord]

    @property
    def last_change(self) -> Generation | None:
        """The last generation of the current version that does more than continue another, if it has a record."""
        changes = (each for each, record in self.history.items() if record.cause.action not in AUTOMATIC)
        now = self.effective
        own = (each for each in changes if now and each.is_same_version(now) and each.order <= now.order)
        return max(own, key=lambda each: each.order, default=None)

    @cached_property
    def _by_place(self) -> Mapping[tuple[NodeId, Slot], UpdateStatus]:
        return {(status.node, status.slot): status for status in self.trials}

    def status_of(self, node: NodeId, slot: Slot) -> UpdateStatus | None:
        return self._by_place.get((node, slot))

    @cached_property
    def last_statuses(self) -> Mapping[Slot, UpdateStatus]:
        """The most recent update status of each slot: the highest generation, then the most advanced stage."""
        stages, living = (
            list(UpdateStage),
            (status for status in self.trials if status.generation.instance not in self.removed),
        )
        in_order = sorted(living, key=lambda status: (status.generation.order, stages.index(status.stage), status.node))
        return {status.slot: status for status in in_order}

    @cached_property
    def failed(self) -> tuple[UpdateStatus, ...]:
        """The update statuses of the slots whose update to the current generation has failed."""
        last = self.last_statuses.values()
        return tuple(
            status for status in last if status.stage is UpdateStage.FAILED and status.generation == self.effective
        )

    @cached_property
    def rolled_back(self) -> Mapping[str, Rollback]:
        """The services that were rolled back automatically since the last operator change, by name."""
        origin = max((item.origin for item in self.rollbacks), key=lambda item: item.order, default=None)
        if origin is None or self.effective is None or origin.instance != self.effective.instance:
            return {}
        is_current = origin.is_same_version(self.effective) and (self.last_change or origin).order <= origin.order
        return {item.service: item for item in self.rollbacks if is_current and item.origin == origin}
