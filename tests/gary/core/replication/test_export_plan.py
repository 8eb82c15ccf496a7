"""From which host ``gary export-data`` takes a group's data."""

from __future__ import annotations

import msgpack
from hypothesis import given
from hypothesis import strategies as st

from gary.core.commands.replication.export_plan import Export, LeftCopy, decode_copy, encode_copy, plan_export
from gary.core.replication.failover.protocol import Position, Record, Term

NODES = [letter * 32 for letter in "abcd"]
_nodes = st.frozensets(st.sampled_from(NODES))


@st.composite
def records(draw) -> Record:
    home = draw(st.sampled_from(NODES))
    term = Term(draw(st.integers(1, 2)), NODES[0], draw(st.integers(1, 2)), home)
    return Record(term, 0, (draw(_nodes) | {home},), 0, draw(_nodes) - {home}, is_ended=draw(st.booleans()))


@st.composite
def answers(draw) -> dict[str, LeftCopy]:
    history, copies = draw(st.lists(records(), min_size=1, max_size=3, unique_by=lambda record: record.term)), {}
    for node in sorted(draw(_nodes.filter(bool))):
        record = draw(st.sampled_from(history))
        is_home = record.home == node and not record.is_ended
        newest = Position(record.term, draw(st.integers(0, 3))) if draw(st.booleans()) else None
        copies[node] = LeftCopy(record, is_home, is_home, newest, 1.0)
    return copies


@given(answers())
def test_without_a_choice_only_the_home_of_the_newest_term_exports(copies) -> None:
    silent = set(NODES) - copies.keys()
    newest = max((copy.record for copy in copies.values()), key=lambda record: record.term)
    if isinstance(plan := plan_export(copies, silent, ()), Export) and not newest.is_ended:
        assert (plan.node, plan.force_count, plan.is_chosen) == (newest.home, 0, False)
        assert copies[plan.node].record == newest
        assert set(plan.unasked) == newest.nodes & silent
        assert not plan.unasked or 2 * len(newest.all_voters - silent) > len(newest.all_voters) > 1


@given(answers(), _nodes)
def test_a_chosen_host_has_data_and_outranks_every_known_term(copies, chosen) -> None:
    if isinstance(plan := plan_export(copies, set(NODES) - copies.keys(), chosen), Export) and plan.is_chosen:
        assert plan.node in chosen
        assert copies[plan.node].has_data
        assert all(plan.force_count > copy.record.term.force for copy in copies.values())


@given(answers())
def test_a_report_survives_its_encoding(copies) -> None:
    for copy in copies.values():
        assert decode_copy(msgpack.unpackb(msgpack.packb(encode_copy(copy)))) == copy
