"""Generations keep their numbers although compaction drops the old ones."""

import random
from contextlib import suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gary.core.deployments.generations.generation_numbers import decode_numbering, encode_numbering
from gary.core.deployments.generations.history import PLACEHOLDERS_KEPT, add_generation
from gary.core.deployments.generations.history_records import Cause
from gary.core.deployments.generations.proposals import CheckedSpec
from gary.model.formats import READS
from gary.model.identity import Generation
from tests.gary.epochs import begin, meet, write
from tests.gary.facts import G1, G2, INSTANCE, A, B, C, Copy, promise, spec, view


def deploy(copy, clock):
    generation, state = Generation(INSTANCE, clock << 16, copy.node), copy.document.state
    write(
        copy,
        lambda draft: add_generation(draft, state, view(), generation, CheckedSpec(spec()), Cause("deploy", "h", 0)),
    )
    return generation


@pytest.mark.long
def test_old_generations_are_dropped_but_a_returning_member_and_a_long_running_slot_keep_their_numbers():
    rng, copies = random.Random(1), [Copy(node) for node in (A, B, C)]
    *present, away = copies
    for copy in copies:
        write(copy, lambda draft: (draft.stay(A), draft.raise_format(READS)))
    numbers = {}
    for number in range(1, 5 * PLACEHOLDERS_KEPT):
        author = rng.choice(present)
        generation = deploy(author, number)
        numbers[generation] = number
        if number == 7:
            draft = author.draft()
            draft.promise(promise(author.node, generation=generation))
            author.write(draft)
        if number % 20 == 0:
            begin(rng.choice(present))
        meet(*(copies if number < 30 else present))
    assert len(present[0].document.state.superseded) < 2 * PLACEHOLDERS_KEPT + 20
    meet(*copies)
    begin(away)
    meet(*copies)
    for copy in copies:
        state = copy.document.state
        kept = {*state.specs, *state.superseded}
        assert len(kept) < 2 * PLACEHOLDERS_KEPT + 20
        assert {each: state.number(each) for each in kept} == {each: numbers[each] for each in kept}
        assert 7 in map(state.number, state.specs)
        assert len(state.numberings) == 1


def test_a_record_starts_at_its_latest_generation():
    record = decode_numbering(f"{A}/{INSTANCE}", encode_numbering({G2: 80, G1: 3}))
    assert (record.start, record.numbers) == (G2, {G1: 3, G2: 80})


KEYS = st.sampled_from([str(G1), str(Generation("other", 1, A)), "", b"x"])


@given(st.lists(st.dictionaries(KEYS, st.integers() | st.booleans() | st.none()) | st.integers(), max_size=2))
def test_a_record_is_rejected_unless_it_has_positive_numbers_for_its_instance(fields):
    with suppress(ValueError):
        record = decode_numbering(f"{A}/{INSTANCE}", fields)
        assert record.numbers.keys() == {G1}
        assert type(record.numbers[G1]) is int
        assert record.numbers[G1] > 0
