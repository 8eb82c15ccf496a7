"""Calculates with IPv4 addresses and ranges that are given as text. No IO.

Each change of one network reads the addresses of all others again. ``ipaddress`` is slow, so its results are cached.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import lru_cache
from ipaddress import IPv4Address, IPv4Network, summarize_address_range
from typing import Final

_CACHE_SIZE: Final = 4096


@lru_cache(_CACHE_SIZE)
def number_of(address: str) -> int:
    """Raises ``ValueError``."""
    return int(IPv4Address(address))


@lru_cache(_CACHE_SIZE)
def numbers_in(subnet: str) -> range:
    """Return the addresses of a subnet, or a single address, as numbers. Raises ``ValueError``."""
    parsed = IPv4Network(subnet)
    return range(int(parsed.network_address), int(parsed.broadcast_address) + 1)


def is_within(subnet: str, outer: str) -> bool:
    inner, numbers = numbers_in(subnet), numbers_in(outer)
    return numbers.start <= inner.start and inner.stop <= numbers.stop


def merged(subnets: Iterable[str]) -> list[str]:
    """Return the fewest subnets with the same addresses, sorted. ``nft`` rejects overlaps in a set."""
    spans: list[tuple[int, int]] = []
    for start, stop in sorted([(each.start, each.stop) for each in map(numbers_in, subnets)]):
        if spans and start <= spans[-1][1]:
            spans[-1] = spans[-1][0], max(stop, spans[-1][1])
        else:
            spans.append((start, stop))
    return [subnet for span in spans for subnet in _subnets_between(*span)]


@lru_cache(_CACHE_SIZE)
def _subnets_between(start: int, stop: int) -> tuple[str, ...]:
    return tuple(map(str, summarize_address_range(IPv4Address(start), IPv4Address(stop - 1))))
