"""Tests of the per-key rate limit and its bounded memory."""

from __future__ import annotations

from gary.core.access.trust.rate_limit import REMEMBERED_MAX, RateLimit


def test_each_key_is_allowed_once_per_interval() -> None:
    limit = RateLimit(10.0)
    assert limit.allows("a", 0.0)
    assert not limit.allows("a", 9.9)
    assert limit.allows("b", 9.9)
    assert limit.allows("a", 10.0)
    assert not limit.allows("a", 19.9)


def test_the_number_of_remembered_keys_is_bounded() -> None:
    limit = RateLimit(10.0)
    for number in range(REMEMBERED_MAX * 3):
        assert limit.allows(number, 0.0)
    assert not limit.allows(REMEMBERED_MAX * 3 - 1, 1.0)
    assert limit.allows(0, 1.0)
