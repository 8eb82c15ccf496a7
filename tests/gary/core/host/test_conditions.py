"""The faults that a node publishes follow its checks, and are held longer each time that they return."""

from itertools import count

from hypothesis import given
from hypothesis import strategies as st

from gary.core.clock import Clock
from gary.core.host.conditions import (
    FLAPPING_S,
    HOLD,
    LASTING_S,
    MOVE_INTERVAL_S,
    MOVES_AT_ONCE,
    Conditions,
    MovePacer,
)
from gary.model.host_faults import HostFault

FAULT = HostFault.DATA_UNWRITABLE


class Host:
    def __init__(self) -> None:
        self._timers: list[tuple[float, int]] = []
        self._clock: Clock = Clock(
            lambda alarms: self._timers.extend((self._clock.now + a.delay_s, a.alarm.token) for a in alarms),
            count(1).__next__,
        )
        self.conditions = Conditions(self._clock, lambda: None)

    def wait(self, duration_s: float) -> None:
        self._clock.now += duration_s
        for at, token in self._timers:
            if at <= self._clock.now:
                self._clock.passed(token)

    def flap(self) -> int:
        """Fail and pass a check. Return for how many more seconds the fault is published."""
        self.conditions.report(FAULT, "full")
        self.conditions.report(FAULT, "")
        held_s = 0
        while self.conditions.faults:
            self.wait(1)
            held_s += 1
        return held_s


def test_the_hold_time_doubles_while_a_fault_keeps_returning() -> None:
    host = Host()
    assert [host.flap() for _ in range(7)] == [0, 10, 20, 40, 80, 160, 160]
    host.wait(FLAPPING_S)
    assert host.flap() == 0


@given(st.lists(st.tuples(st.sampled_from("ab"), st.sampled_from(["", "full", "broken"]), st.integers(0, 200))))
def test_a_fault_is_published_while_any_check_finds_it_and_then_ends(steps: list[tuple[str, str, int]]) -> None:
    host, found = Host(), {}
    for source, error, wait_s in steps:
        found[source] = error
        host.conditions.report(FAULT, error, source)
        host.wait(wait_s)
        assert host.conditions.is_failing(FAULT) == any(found.values())
    host.wait(HOLD.max_s)
    assert bool(host.conditions.faults) == any(found.values())


@given(st.lists(st.integers(0, 20), min_size=1, max_size=60).map(sorted))
def test_moves_wait_for_the_fault_to_last_and_keep_their_pace(times: list[int]) -> None:
    begins = list(map(MovePacer().reserve, times))
    assert all(at >= now + LASTING_S for now, at in zip(times, begins, strict=True))
    assert len(begins) <= MOVES_AT_ONCE + (begins[-1] - begins[0]) / MOVE_INTERVAL_S
