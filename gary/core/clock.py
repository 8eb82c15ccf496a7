"""The core's current time and its timers. The time comes with each input; the system clock is never read."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from gary.core.io.effects import Alarm, SetAlarm

DEADLINE = "deadline"
"""The ``Alarm.kind`` of the timers set by ``Clock.after``."""
SKEW_S = 2.0
"""How far apart two correct wall clocks may be."""


class Clock:
    """The current time and pending timers. ``now`` is monotonic seconds; add ``wall_offset_s`` to get Unix time."""

    def __init__(self, emit: Callable[[Sequence[SetAlarm]], None], next_number: Callable[[], int]) -> None:
        self.now = 0.0
        self.wall_offset_s = 0.0
        self._emit = emit
        self._next_number = next_number
        self._deadlines: dict[int, Callable[[float], None]] = {}

    def wall_s(self) -> float:
        """Return this host's Unix time in seconds, for timestamps and generations."""
        return self.now + self.wall_offset_s

    def is_future(self, at_s: float) -> bool:
        """Whether the Unix time of a past event shows that this clock, or the one that dated it, is wrong."""
        return at_s > self.wall_s() + SKEW_S

    def after(self, delay_s: float, due: Callable[[float], None]) -> int:
        """Call ``due(now)`` after ``delay_s``. Return a timer id that ``forget`` can cancel."""
        deadline = self._next_number()
        self._deadlines[deadline] = due
        self._emit([SetAlarm(Alarm(DEADLINE, "", deadline), delay_s)])
        return deadline

    def forget(self, deadline: int) -> None:
        """Cancel the timer with the id ``deadline``."""
        self._deadlines.pop(deadline, None)

    def passed(self, deadline: int) -> None:
        """Run the callback of the timer that has fired, unless the timer was cancelled."""
        due = self._deadlines.pop(deadline, None)
        if due is not None:
            due(self.now)


class DelayedCall:
    """A call that runs ``delay_s`` after it is scheduled. All requests until then share that one call."""

    def __init__(self, clock: Clock, delay_s: float, call: Callable[[], None]) -> None:
        self.is_scheduled = False
        self._clock = clock
        self._delay_s = delay_s
        self._call = call

    def schedule(self) -> None:
        if not self.is_scheduled:
            self.is_scheduled = True
            self._clock.after(self._delay_s, self._run)

    def _run(self, now: float) -> None:
        self.is_scheduled = False
        self._call()
