"""Properties of the exponential backoff."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossip.backoff import Backoff

SECONDS = st.floats(0.001, 3600.0)
BACKOFFS = st.builds(Backoff, SECONDS, SECONDS, st.floats(1.1, 4.0))


@given(BACKOFFS, st.integers(1, 200))
def test_delays_grow_exponentially_up_to_the_limit(backoff: Backoff, failures: int) -> None:
    unlimited_s = backoff.first_s * backoff.factor ** (failures - 1)
    assert backoff.nth(failures) == pytest.approx(min(backoff.max_s, unlimited_s))


@given(BACKOFFS, st.integers(0, 200))
def test_counting_failures_and_keeping_the_last_delay_give_the_same_delays(backoff: Backoff, failures: int) -> None:
    assert backoff.after(backoff.nth(failures)) == backoff.nth(failures + 1)


@given(BACKOFFS, st.integers(min_value=10**9))
def test_any_number_of_failures_gives_the_limit_without_an_overflow(backoff: Backoff, failures: int) -> None:
    assert backoff.nth(failures) == backoff.max_s
