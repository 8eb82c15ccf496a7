"""Tests of when an expiry becomes final."""

from __future__ import annotations

from gary.core.access.trust.expiries import CONFIRM_S, Expiries


def test_an_expiry_that_the_clock_has_skipped_becomes_final_only_if_the_clock_stays_past_it() -> None:
    expiries = Expiries()
    for wall_s, now in (9000.0, 0.0), (500.0, 1.0), (9000.0, CONFIRM_S):
        assert not expiries.review({1000}, wall_s, now)
    assert (expiries.has_passed(1000, 9000.0), expiries.has_passed(1000, 500.0)) == (True, False)
    assert expiries.review({1000}, 9000.0, 2 * CONFIRM_S)
    assert expiries.has_passed(1000, 500.0)
    assert not expiries.review({1000}, 9000.0, 3 * CONFIRM_S), "it is written once"
