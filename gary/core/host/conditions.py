"""This node's assessment of its own host and of its paths to other hosts.

Both are published in the node's profile, which needs no disk. They are observations, not promises, so a restarted agent
makes them again and rule 3 does not apply.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field

from gary.core.clock import Clock
from gary.core.host.path_reports import NO_REPORT, PathReport
from gary.model.host_faults import HostFault, Overload
from gary.model.identity import NodeId
from gossip.backoff import Backoff

FLAPPING_S = 180.0
"""A fault that returns within this time stays published for a *hold time* after its checks pass again."""
HOLD = Backoff(10.0, 160.0)
"""The hold time doubles with each return."""
LASTING_S = 5.0
"""A replica moves only after its host's fault has been known for this long."""
OVERLOAD_S = 60.0
"""How long an overload stays published after its last sign."""
FORECAST_S = 15.0
"""The same for ``MEMORY_FALLING``. It is short, because peers would notice the host's death later meanwhile."""
MOVES_AT_ONCE = 10
MOVE_INTERVAL_S = 0.5
"""A faulty host offers ``MOVES_AT_ONCE`` replicas at once, and then one more in each such interval."""


class MovePacer:
    """Spreads the moves that one node begins because of faults, over all its deployments."""

    def __init__(self) -> None:
        self._last_at = -math.inf

    def reserve(self, now: float, *, has_lasted: bool = False) -> float:
        """Return the time at which one more move may begin. ``has_lasted``: the fault is known not to be brief."""
        earliest = now if has_lasted else now + LASTING_S
        self._last_at = max(self._last_at, earliest - MOVES_AT_ONCE * MOVE_INTERVAL_S) + MOVE_INTERVAL_S
        return max(earliest, self._last_at)


@dataclass(slots=True)
class _History:
    """One fault's current errors by source, when it was last withdrawn, and the timer that ends its hold time."""

    errors: dict[str, str] = field(default_factory=dict)
    ended_at: float = -math.inf
    hold_s: float = 0.0
    timer: int = 0


class Conditions:
    """Collects the results of the node's checks. ``changed`` is called when what the node publishes has changed.

    ``errors``: the last error text of each published fault. ``unreachable``: the live peers that container traffic from
    this host does not reach, sorted. ``answering`` and ``unwatched`` are not published; see ``SilentPeers``.
    """

    def __init__(self, clock: Clock, changed: Callable[[], None]) -> None:
        self.errors: dict[HostFault, str] = {}
        self.faults: tuple[HostFault, ...] = ()
        self.overloads: tuple[Overload, ...] = ()
        self.unreachable: tuple[NodeId, ...] = ()
        self.answering: frozenset[NodeId] = frozenset()
        self.unwatched: frozenset[NodeId] = frozenset()
        self.move_pacer = MovePacer()
        self._clock = clock
        self.paths = NO_REPORT
        self._changed = changed
        self._histories: dict[HostFault, _History] = {}
        self._overload_timers: dict[Overload, int] = {}

    def report(self, fault: HostFault, error: str, source: str = "") -> None:
        """Record that the check ``source`` has found ``fault``, or with an empty ``error`` that it has not."""
        history = self._histories.setdefault(fault, _History())
        if error:
            if not history.errors:
                is_flapping = fault in self.errors or self._clock.now < history.ended_at + FLAPPING_S
                history.hold_s = HOLD.after(history.hold_s) if is_flapping else 0.0
                self._clock.forget(history.timer)
            self.errors[fault] = history.errors[source] = error
            self._publish()
        elif history.errors.pop(source, ""):
            if history.errors:
                self.errors[fault] = next(iter(history.errors.values()))
            elif history.hold_s:
                history.timer = self._clock.after(history.hold_s, lambda now: self._end(fault))
            else:
                self._end(fault)

    def is_failing(self, fault: HostFault) -> bool:
        """Whether a check finds ``fault`` now. This is false during its hold time."""
        return fault in self.errors and bool(self._histories[fault].errors)

    def _end(self, fault: HostFault) -> None:
        del self.errors[fault]
        self._histories[fault].ended_at = self._clock.now
        self._publish()

    def _publish(self) -> None:
        faults = tuple(each for each in HostFault if each in self.errors)
        overloads = tuple(each for each in Overload if each in self._overload_timers)
        if (faults, overloads) != (self.faults, self.overloads):
            self.faults, self.overloads = faults, overloads
            self._changed()

    def report_overload(self, overload: Overload) -> None:
        def end(now: float) -> None:
            del self._overload_timers[overload]
            self._publish()

        self._clock.forget(self._overload_timers.get(overload, 0))
        lasts_s = FORECAST_S if overload is Overload.MEMORY_FALLING else OVERLOAD_S
        self._overload_timers[overload] = self._clock.after(lasts_s, end)
        self._publish()

    def report_paths(self, paths: PathReport) -> None:
        if paths != self.paths:
            self.paths = paths
            self._changed()

    def report_unreachable(self, peers: Iterable[NodeId]) -> None:
        unreachable = tuple(sorted(peers))
        if unreachable != self.unreachable:
            self.unreachable = unreachable
            self._changed()
