"""The entries in a deployment's document about containers that have exited for good."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from functools import cached_property

from gary.core.deployments.documents.promises import Promise
from gary.core.deployments.generations.service_versions import ServiceVersions
from gary.model.identity import NodeId, Slot, service_of
from gary.model.reasons import NONE, Reason


@dataclass(frozen=True, slots=True)
class TerminalStatus:
    """A node's record that a slot's container has exited and will not be restarted.

    ``turn``: how many such records the slot had before. ``fingerprint``: the container's configuration hash; empty
    clears the earlier records. ``reason``: why the node gave up restarting it; empty if it completed successfully, and
    then no node runs it again.
    """

    node: NodeId
    slot: Slot
    turn: int
    fingerprint: str
    reason: Reason = NONE


@dataclass(frozen=True)
class Exits:
    """``State.exits``. The fields are those of ``State``."""

    endings: tuple[TerminalStatus, ...]
    versions: ServiceVersions

    @cached_property
    def last(self) -> Mapping[Slot, TerminalStatus]:
        """The latest terminal status of each slot whose container has ever exited permanently."""
        return {status.slot: status for status in sorted(self.endings, key=lambda status: (status.turn, status.node))}

    @cached_property
    def _by_place(self) -> Mapping[tuple[NodeId, Slot], TerminalStatus]:
        return {(status.node, status.slot): status for status in self.endings}

    def status_of(self, promise: Promise) -> TerminalStatus | None:
        """Return the record that the promised container has exited permanently, or None if it has not."""
        status = self._by_place.get((promise.node, promise.slot))
        promised = self.versions.fingerprints.get((promise.generation, service_of(promise.slot)))
        return status if status is not None and status.fingerprint == promised else None
