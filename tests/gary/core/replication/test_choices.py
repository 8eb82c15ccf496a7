"""The choice of holders never reduces the complete copies below the wanted number, and the home is always a voter."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from gary.core.replication.home.choices import choose_holders, choose_voters

OTHERS = st.frozensets(st.sampled_from("BCDEFG"))
ORDERED = st.lists(st.sampled_from("BCDEFG"), unique=True)


@given(OTHERS, st.integers(1, 4), OTHERS, OTHERS, ORDERED, ORDERED)
def test_a_holder_is_dropped_only_when_enough_others_have_a_complete_copy(
    current: frozenset[str],
    copies: int,
    lost: frozenset[str],
    complete: frozenset[str],
    candidates: list[str],
    preferred: list[str],
) -> None:
    chosen = choose_holders(
        current,
        copies,
        lost=lost,
        complete=complete,
        candidates=candidates,
        zones={},
        home_zone="",
        preferred=preferred,
    )

    assert current <= chosen or len(chosen & current & complete - lost) == copies
    assert chosen <= current.union(candidates)
    assert len(chosen - (current & lost)) >= min(copies, len(current.union(candidates) - (current & lost)))


@given(OTHERS, ORDERED, OTHERS, st.sampled_from(["", "B"]))
def test_voters_change_only_to_between_three_and_five_that_include_the_home_and_the_target(
    current: frozenset[str], usable: list[str], holders: frozenset[str], target: str
) -> None:
    chosen = choose_voters("A", current, usable, holders, target)

    if len(usable) < 2:
        assert chosen == current | {"A"}
    else:
        assert len(chosen) == min(5, 1 + len(usable))
        assert {"A", target} & {"A", *usable} <= chosen <= {"A", *usable}
