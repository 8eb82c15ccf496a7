"""Replay protection: a node runs each signed command only once, and only shortly after it was signed.

A command names the node and its current boot epoch, so nothing has to survive a restart: the next run has another epoch
and rejects all earlier commands. Within one run, the ids of recent commands are remembered. When there are too many,
one is evicted, and all commands from the periods of evicted ones are rejected from then on. An evicted command
therefore cannot be replayed, even if the node's clock is set back. The times that a wrong clock skipped stay usable.
"""

from __future__ import annotations

import bisect

from gary.core.access.trust.envelope import SignedCommand
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import NodeId

WINDOW_S = 300.0
"""The maximum allowed difference between the operator's clock and the node's."""
REMEMBERED_MAX = 4096
PERIODS_MAX = 256


class ReplayGuard:
    """The record of signed commands that ``node`` has run, used to reject replays. Times are Unix time on this node."""

    def __init__(self, node: NodeId) -> None:
        self._node = node
        self._taken: set[bytes] = set()
        self._by_time: list[tuple[float, bytes]] = []
        self._forgotten: list[tuple[float, float]] = []
        """The first and last time of each period with evicted commands, in order."""

    def check(self, command: SignedCommand, boot_epoch: int, wall_s: float) -> None:
        """Raise ``CommandError`` if a signed command is for another node, predates a restart, or may be a replay."""
        if command.node != self._node:
            raise CommandError(ErrorCode.REFUSED, "the signed command is addressed to another node")
        if command.boot_epoch != boot_epoch:
            message = "the node's agent has restarted since the command was signed"
            raise CommandError(ErrorCode.UNAVAILABLE, message, "try again")
        apart_s = wall_s - command.at_s
        if abs(apart_s) > WINDOW_S:
            message = (
                f"the command was signed {abs(apart_s) / 60:.0f} minutes {'ago' if apart_s > 0 else 'in the future'} "
                f"by the clock of the receiving node; the limit is {WINDOW_S / 60:.0f} minutes"
            )
            raise CommandError(
                ErrorCode.REFUSED, message, "check the clocks on this host and on that node, and correct the wrong one"
            )
        if command.id in self._taken:
            raise CommandError(ErrorCode.REFUSED, "the signed command has already been run, and cannot be replayed")
        if any(first_s <= command.at_s <= last_s for first_s, last_s in self._forgotten):
            message = "the signed command is too old for the node to check whether it has already been run"
            raise CommandError(
                ErrorCode.UNAVAILABLE, message, "try again, use another node, or restart that node's agent"
            )

    def take(self, command: SignedCommand) -> None:
        """Remember a verified command, so that ``check`` rejects it as a replay from now on."""
        self._taken.add(command.id)
        bisect.insort(self._by_time, (command.at_s, command.id))
        if len(self._by_time) > REMEMBERED_MAX:
            was_set_back = self._by_time[-1][0] > command.at_s + 2 * WINDOW_S
            at_s, forgotten = self._by_time.pop(-1 if was_set_back else 0)
            self._taken.discard(forgotten)
            self._forget(at_s)

    def _forget(self, at_s: float) -> None:
        periods: list[tuple[float, float]] = []
        for first_s, last_s in sorted([*self._forgotten, (at_s, at_s)]):
            if periods and first_s <= periods[-1][1] + WINDOW_S:
                periods[-1] = periods[-1][0], max(periods[-1][1], last_s)
            else:
                periods.append((first_s, last_s))
        if len(periods) > PERIODS_MAX:
            periods[:2] = [(periods[0][0], periods[1][1])]
        self._forgotten = periods

    def __len__(self) -> int:
        """Return the number of remembered commands."""
        return len(self._taken)
