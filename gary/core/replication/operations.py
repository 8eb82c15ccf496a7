"""The progress of what an operator, a shutdown or a fault has asked a group to do. A restart of the agent ends it.

A home advances one operation at a time: a handover, the restore of a snapshot, or the import of a restored backup. Each
goes through these phases, and skips those that it does not need.

- ``CATCHING_UP`` of a handover: A holder copies while the services run. Of a restore or import: The home fetches and
  verifies the snapshot.
- ``STOPPING``: The services stop.
- ``FINAL_SNAPSHOT`` of a handover: The target receives the last writes. Of a restore or import: A snapshot keeps the
  present state.
- ``COMMITTED`` of a handover: The home has named a successor, or has told the holders to take over. Of a restore or
  import: The live data is being replaced.

A command is refused while another operation runs. A shutdown cancels the current operation, or waits for it if it is
committed. A resignation waits too, unless the fault keeps the operation from finishing. It then cancels the operation.
A committed restore or a shutdown is only suspended, and continues if the home stays.

A committed restore of a snapshot takes effect even if the agent restarts, and the command says that it cannot tell.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable
from dataclasses import dataclass
from enum import IntEnum, auto
from typing import TypeVar

from gary.core.replication.failover.protocol import Position

DATA_MISSING = "its replicated data is missing on this host"
COPYING = "copying the data to its holders"
T = TypeVar("T")


@dataclass(slots=True, kw_only=True)
class GroupOperation:
    """``step``: what happens now, for progress lines. ``error``: why it has failed, once ``is_over``."""

    began_at: float
    step: str = ""
    is_over: bool = False
    error: str = ""

    def note_step(self, step: str) -> None:
        self.step = step

    def end(self, error: str = "") -> None:
        self.is_over, self.error = True, error


class Phase(IntEnum):
    CATCHING_UP = auto()
    """The services run while data is copied and verified."""
    STOPPING = auto()
    FINAL_SNAPSHOT = auto()
    """The services have stopped, and a snapshot keeps their last writes."""
    COMMITTED = auto()
    """The home has done something that it cannot take back."""


class HomeOperation(GroupOperation, ABC):
    """A handover or a restore. The home advances one at a time.

    Two rules make its result agree with the data. Once it has ended, it changes nothing. Once it is committed, it
    cannot be cancelled, and ends only when its outcome is known.
    """

    phase = Phase.CATCHING_UP

    @abstractmethod
    def advance(self) -> None: ...

    @abstractmethod
    def reason_to_stop(self) -> str:
        """Return what to show for the stopped services while ``stops_services``."""

    @property
    def stops_services(self) -> bool:
        return self.phase >= Phase.STOPPING and not self.is_over

    def cancel(self, reason: str) -> None:
        """End with the error ``reason``, unless it is too late for that."""
        if self.phase is not Phase.COMMITTED:
            self.end(reason)

    def end(self, error: str = "") -> None:
        """Set the result, which never changes afterwards."""
        if not self.is_over:
            super().end(error)
            self._clean_up()

    def _clean_up(self) -> None:
        """Give back what the operation has used."""

    def unless_over(self, callback: Callable[[T], None]) -> Callable[[T], None]:
        """Wrap the callback of a request, whose answer may arrive after the operation has ended."""
        return lambda answer: None if self.is_over else callback(answer)


@dataclass(slots=True, kw_only=True)
class Promotion(GroupOperation):
    """Makes this node the home, starting from the newest copy that it can reach."""

    is_forced: bool


@dataclass(slots=True, kw_only=True, eq=False)
class SnapshotHold(GroupOperation):
    """Takes a new snapshot, and protects it from thinning until the hold has ended."""

    position: Position | None = None
    taken_at: float = 0.0

    def note_taken(self, position: Position, now: float) -> None:
        self.position, self.taken_at = position, now


AddHold = Callable[[SnapshotHold], None]
"""Asks the home to take a snapshot for a hold."""
