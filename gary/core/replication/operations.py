"""The progress of what an operator or a shutdown has asked a group to do. A restart of the agent ends it."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

from gary.core.failover.protocol import Position
from gary.identity import NodeId

if TYPE_CHECKING:
    from gary.core.snapshot_requests import ImportData

DATA_MISSING = "its replicated data is missing on this host"


@dataclass(slots=True, kw_only=True)
class Operation:
    """``step``: what happens now, for progress lines. ``error``: why it has failed, once ``is_over``."""

    began_at: float
    step: str = ""
    is_over: bool = False
    error: str = ""

    def end(self, error: str = "") -> None:
        self.is_over, self.error = True, error


@dataclass(slots=True, kw_only=True)
class Handover(Operation):
    """Moves the group to ``target``. For a shutdown the home chooses that, or only sends a final snapshot.

    ``awaited``: the snapshot that the target must have before the next step.
    """

    target: NodeId = ""
    is_shutdown: bool = False
    stopping_since: float | None = None
    awaited: Position | None = None
    awaited_since: float = 0.0
    passes: int = 0

    @property
    def scrub_number(self) -> int:
        """Identifies the scrub that the target must pass."""
        return 1 + round(self.began_at * 10**6)


@dataclass(slots=True, kw_only=True)
class Restoration(Operation):
    """Replaces the live data with the snapshot at ``position``, which is on ``source``. ``kept``: the state before."""

    position: Position
    source: NodeId
    kept: Position | None = None
    is_verified: bool = False


@dataclass(slots=True, kw_only=True)
class RestoredImport(Operation):
    """Sends ``request`` for data that was restored from a backup. ``kept``: the state before."""

    request: ImportData
    kept: Position | None = None


@dataclass(slots=True, kw_only=True)
class Promotion(Operation):
    """Makes this node the home, starting from the newest copy that it can reach."""

    is_forced: bool


@dataclass(slots=True, kw_only=True, eq=False)
class SnapshotHold(Operation):
    """Takes a new snapshot, and protects it from thinning until the hold has ended."""

    position: Position | None = None
