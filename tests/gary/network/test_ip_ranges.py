"""Compares the cached calculations with those of ``ipaddress``."""

from __future__ import annotations

from ipaddress import IPv4Network, collapse_addresses

from hypothesis import given
from hypothesis import strategies as st

from gary.network.ip_ranges import is_within, merged

SUBNETS = st.tuples(st.integers(0, 63), st.integers(26, 32)).map(lambda each: IPv4Network(each, strict=False))


@given(st.lists(SUBNETS))
def test_overlapping_and_adjacent_subnets_are_merged(subnets: list[IPv4Network]) -> None:
    assert merged(map(str, subnets)) == list(map(str, collapse_addresses(subnets)))


@given(SUBNETS, SUBNETS)
def test_a_subnet_is_within_another_only_with_all_its_addresses(inner: IPv4Network, outer: IPv4Network) -> None:
    assert is_within(str(inner), str(outer)) == inner.subnet_of(outer)
