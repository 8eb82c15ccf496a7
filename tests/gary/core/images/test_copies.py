"""Tests of which nodes store a copy of an image or blob, and which image variant a host runs."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gary.core.host.capabilities import Capabilities
from gary.core.images.artifacts import variant_for
from gary.core.images.peer_requests import Holding
from gary.core.images.spare_copies import share
from gary.spec import Origin, Pin, Variant


@given(st.lists(st.sampled_from(Holding), max_size=8), st.integers(1, 5))
def test_capable_nodes_take_exactly_the_missing_copies(holdings: list[Holding], wanted: int) -> None:
    candidates = {str(rank): {"key": holding} for rank, holding in enumerate(holdings)}
    answers = {**candidates, "leaving": {"key": Holding.HELD}}
    able = [node for node, held in candidates.items() if held["key"] in (Holding.ABSENT, Holding.COMING)]
    takers = [node for node in able if share(["key"], node, list(candidates), wanted, answers).keys]
    assert len(takers) == min(len(able), max(0, wanted - holdings.count(Holding.HELD)))


def test_a_node_that_does_not_answer_does_not_count_as_a_copy() -> None:
    assert share(["key"], "leaving", ["silent"], 1, {"leaving": {"key": Holding.HELD}, "silent": {}}).is_open


@pytest.mark.parametrize(
    ("abilities", "asked", "chosen"),
    [
        (Capabilities("linux/amd64", emulates=("linux/arm64",)), "", "linux/amd64"),
        (Capabilities("linux/amd64", emulates=("linux/arm64",)), "linux/arm64", "linux/arm64"),
        (Capabilities("linux/amd64"), "linux/386", "linux/386"),
        (Capabilities("linux/arm/v7"), "", "linux/arm/v6"),
        (Capabilities("linux/riscv64"), "", None),
    ],
)
def test_a_host_runs_the_variant_that_suits_it_best(abilities: Capabilities, asked: str, chosen: str | None) -> None:
    platforms = ("linux/386", "linux/amd64", "linux/arm/v5", "linux/arm/v6", "linux/arm64")
    variant = variant_for(Pin(Origin.PUBLIC, tuple(map(Variant, platforms))), asked, abilities)
    assert (variant and variant.platform) == chosen
