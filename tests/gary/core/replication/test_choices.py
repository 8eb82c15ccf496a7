"""The choice of holders never reduces the complete copies below the wanted number, and the home is always a voter."""

from __future__ import annotations

from collections import Counter
from itertools import combinations
from types import SimpleNamespace

from hypothesis import given
from hypothesis import strategies as st

from gary.core.deployments.scheduling.zones import Zones
from gary.core.replication.home.choices import choose_holders, choose_voters

OTHERS = st.frozensets(st.sampled_from("BCDEFG"))
ORDERED = st.lists(st.sampled_from("BCDEFG"), unique=True)


def zones_from(letters: str) -> Zones:
    rooms = {node: SimpleNamespace(zone=zone) for node, zone in zip("ABCDEFG", letters, strict=True)}
    zones = Zones("A", rooms.get)
    zones.note_peers(rooms.values())
    return zones


ZONES = st.text("xyz", min_size=7, max_size=7).map(zones_from)


@given(OTHERS, st.integers(1, 4), OTHERS, OTHERS, ORDERED, ORDERED, ZONES)
def test_a_holder_is_dropped_only_when_enough_others_have_a_complete_copy(
    current: frozenset[str],
    copies: int,
    lost: frozenset[str],
    complete: frozenset[str],
    candidates: list[str],
    preferred: list[str],
    zones: Zones,
) -> None:
    chosen = choose_holders(
        current,
        copies,
        lost=lost,
        complete=complete,
        candidates=candidates,
        zones=zones,
        home="A",
        preferred=preferred,
    )

    assert current <= chosen or len(chosen & current & complete - lost) == copies
    assert chosen <= current.union(candidates)
    elsewhere = {node for node in current & complete - lost if zones.of(node) != zones.of("A")}
    assert not elsewhere or chosen & elsewhere
    assert len(chosen - (current & lost)) >= min(copies, len(current.union(candidates) - (current & lost)))


@given(OTHERS, ORDERED, OTHERS, st.sampled_from(["", "B"]), ZONES)
def test_voters_change_only_to_between_three_and_five_that_include_the_home_and_the_target(
    current: frozenset[str], usable: list[str], holders: frozenset[str], target: str, zones: Zones
) -> None:
    chosen = choose_voters("A", current, usable, holders, target, zones=zones)

    if len(usable) < 2:
        assert chosen == current | {"A"}
    else:
        assert len(chosen) == min(5, 1 + len(usable))
        assert {"A", target} & {"A", *usable} <= chosen <= {"A", *usable}


@given(OTHERS, OTHERS, OTHERS, ZONES)
def test_no_zone_gets_a_majority_that_can_be_avoided_and_the_choice_is_stable(
    current: frozenset[str], holders: frozenset[str], unsteady: frozenset[str], zones: Zones
) -> None:
    def choose(voters, unsteady=()):
        return choose_voters("A", voters, list("BCDEFG"), holders, "", zones=zones, unsteady=unsteady)

    def most_in_one_zone(voters):
        return max(Counter(map(zones.of, voters)).values())

    assert most_in_one_zone(choose(current)) == min(most_in_one_zone(("A", *c)) for c in combinations("BCDEFG", 4))
    assert choose(choose(current), unsteady) == choose(current)
