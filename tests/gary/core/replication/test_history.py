"""Thinning deletes only snapshots whose writes another snapshot has."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gary.core.replication.failover.protocol import Position, Record, Term, Voter
from gary.core.replication.failover.records import SavedGroup, Snapshot
from gary.core.replication.store.history import HISTORY_MAX, kept_snapshots, surplus, why_kept
from gary.volumes.replication.snapshots import Store

Lineage = dict[Snapshot, frozenset[Position]]
"""Each snapshot, with its own position and those of all that it developed from."""


@st.composite
def lineages(draw: st.DrawFn) -> Lineage:
    """Draw some of the snapshots of several terms, each of which starts from any earlier snapshot."""
    lineage: Lineage = {}
    for number in range(draw(st.integers(1, 4))):
        base = draw(st.sampled_from(list(lineage))) if lineage else None
        ancestors, history = ((*base.ancestors, base.position), lineage[base]) if base else ((), frozenset())
        for sequence in range(draw(st.integers(1, 10))):
            position, kept_on = Position(Term(number=number), sequence), draw(st.sampled_from(["", "", "A", "B"]))
            history |= {position}
            lineage[Snapshot(position, ancestors, float(len(lineage)), kept_on, "", 100, 10 * len(lineage))] = history
    missing = draw(st.sets(st.sampled_from(list(lineage)), max_size=len(lineage) - 1))
    return {snapshot: history for snapshot, history in lineage.items() if snapshot not in missing}


@given(lineages(), st.sampled_from([0, 50, 10**6]), st.data())
def test_thinning_keeps_every_write_and_all_that_is_needed(lineage: Lineage, limit: int, data: st.DataObject) -> None:
    needed = data.draw(st.sets(st.sampled_from([snapshot.position for snapshot in lineage]), max_size=2))

    doomed = surplus(list(lineage), "A", needed, limit)

    left = [snapshot for snapshot in lineage if snapshot not in doomed]
    assert all(any(snapshot.position in lineage[other] for other in left) for snapshot in doomed)
    assert not any(snapshot.kept_on == "A" or snapshot.position in needed for snapshot in doomed)
    optional = [s for s in left if s.kept_on != "A" and s.position not in needed]
    ancestors = [s for s in optional if any(other != s and s.position in lineage[other] for other in left)]
    assert len(ancestors) <= (HISTORY_MAX if limit else 0)


@given(lineages())
def test_a_former_holder_keeps_every_write_that_the_home_lacks(lineage: Lineage) -> None:
    home = list(lineage)[-1]

    voter = Voter("A", record=Record(home.position.term, ancestors=home.ancestors))
    kept = kept_snapshots(list(lineage), SavedGroup(Store("d", "shop", "g", "db/1"), voter))

    assert all(any(snapshot.position in lineage[other] for other in (home, *kept)) for snapshot in lineage)


def test_writes_are_blamed_on_a_failover_only_if_another_node_has_continued_without_them() -> None:
    first = Term(number=1, candidate="A")
    kept, base = Snapshot(Position(first, 5), (), 0.0, "", ""), (Position(first, 3),)
    for node, ancestors, is_failover in (("B", base, True), ("A", base, False), ("B", (), False)):
        record = Record(Term(number=2, candidate=node), ancestors=ancestors)
        assert ("failover" in why_kept(kept, record)) == is_failover


@pytest.mark.parametrize("jump_s", [-3e6, 3e6])
def test_a_wrong_clock_does_not_change_which_snapshots_stay(jump_s: float) -> None:
    def history(error_s: float) -> list[Position]:
        kept: list[Snapshot] = []
        for number in range(120):
            taken_s = 1e9 + 60 * number + error_s * (60 < number < 100)
            kept.append(Snapshot(Position(Term(), number), (), taken_s, monotonic_s=60.0 * number))
            for doomed in surplus(kept, "A", (), 10**6):
                kept.remove(doomed)
        return [each.position for each in kept]

    assert history(jump_s) == history(0.0)
