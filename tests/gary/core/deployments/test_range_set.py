"""A ``RangeSet`` answers like a plain list of the ranges that it does not hide."""

from __future__ import annotations

from ipaddress import IPv4Network

from hypothesis import given
from hypothesis import strategies as st

from gary.core.deployments.networks.range_set import RangeSet

RANGES = st.builds(
    lambda third, prefix: IPv4Network((f"10.0.{third}.0", prefix), strict=False),
    st.integers(0, 15),
    st.integers(20, 25),
)
OWNED = st.lists(st.tuples(RANGES, st.sampled_from(["a", "b", None])), max_size=4)


@given(OWNED, OWNED, st.sets(st.sampled_from("ab")), RANGES)
def test_a_range_overlaps_exactly_the_ranges_of_owners_that_are_not_hidden(first, second, hidden, asked):
    ranges = RangeSet.owned(first).without(hidden).plus(RangeSet.owned(second))
    visible = [range for range, owner in (*first, *second) if owner not in hidden]
    assert (list(ranges), len(ranges), asked in ranges) == (visible, len(visible), asked in visible)
    assert ranges.overlaps(asked) == any(map(asked.overlaps, visible))
