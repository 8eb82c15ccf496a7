"""Tests of signed cluster statements, and that ledgers with the same statements trust the same roots."""

from __future__ import annotations

import contextlib
import random

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from gary.core.access.trust.keys import KeyPair
from gary.core.access.trust.ledger import STATEMENTS_MAX, UNSUPPORTED_MAX, Ledger
from gary.core.access.trust.ledger_entries import (
    STATEMENT_SIZE_BYTES_MAX,
    BadStatement,
    Expulsion,
    OperatorAdmission,
    Revocation,
    Root,
    Rotation,
    Statement,
    grant_id,
    read,
    retirement,
    sign,
)
from tests.gary.facts import A, B, C

CLUSTER, ELSEWHERE = b"c" * 16, b"e" * 16
KEYS = [KeyPair(bytes([number]) * 32) for number in range(6)]
FOUNDING = Root(KEYS[0].public, "<founding>")


def rotation(to: KeyPair, until_s: int = 1000, *, is_urgent: bool = False) -> Rotation:
    return Rotation(Root(to.public, "<new>"), "<cross>", until_s, is_urgent)


def signed(statement: Statement, by: KeyPair = KEYS[0], cluster: bytes = CLUSTER) -> bytes:
    return sign(statement, by, cluster).raw


def hear(built: Ledger, raw: bytes) -> None:
    """Add a statement as a node does, and then those that were held back until it arrived."""
    if (news := built.news(raw)) is not None:
        built.take(news)
        for ready in built.ready():
            hear(built, ready)


def ledger(*raws: bytes) -> Ledger:
    built = Ledger(CLUSTER, FOUNDING)
    for raw in raws:
        hear(built, raw)
    return built


EXPULSION = Expulsion(A, "node-a", B, KEYS[4].public, 1_700_000_000)
STATEMENTS = [EXPULSION, OperatorAdmission(KEYS[4].public, A, 5), rotation(KEYS[1])]


@pytest.mark.parametrize("statement", STATEMENTS, ids=lambda one: type(one).__name__)
def test_a_statement_is_read_back_and_is_bound_to_its_cluster_and_signer(statement: Statement) -> None:
    raw = signed(statement)
    assert read(raw, CLUSTER).statement == statement
    assert read(raw, CLUSTER).signer == KEYS[0].public
    with pytest.raises(BadStatement):
        read(raw, ELSEWHERE)
    forged = signed(statement, KEYS[1]).replace(KEYS[1].public, KEYS[0].public, 1)
    with pytest.raises(BadStatement):
        read(forged, CLUSTER)


@given(st.sampled_from(STATEMENTS), st.data())
def test_a_modified_statement_is_rejected(statement: Statement, data: st.DataObject) -> None:
    raw = bytearray(signed(statement))
    raw[data.draw(st.integers(0, len(raw) - 1))] ^= data.draw(st.integers(1, 255))
    with pytest.raises(BadStatement):
        read(bytes(raw), CLUSTER)


def test_a_non_canonical_encoding_is_rejected() -> None:
    raw = signed(EXPULSION)
    longer = b"\xdc\x00\x03" + raw[1:]
    assert msgpack.unpackb(longer) == msgpack.unpackb(raw)
    with pytest.raises(BadStatement, match="encoding"):
        read(longer, CLUSTER)


@given(st.binary(max_size=300))
def test_arbitrary_bytes_are_rejected_as_a_statement(data: bytes) -> None:
    with pytest.raises(BadStatement):
        read(data, CLUSTER)


LATER = [
    ["of the future", {7: "what"}, None],
    ["admission", KEYS[4].public, A, 5, "further"],
    ["expulsion", A, "n" * 65, B, b"", 1],
    {1: "another form"},
]


def signed_by_later_version(body: object, by: KeyPair = KEYS[0]) -> bytes:
    """Return a signed statement with an arbitrary body, as a later version of Gary might write it."""
    packed = msgpack.packb(body)
    raw: bytes = msgpack.packb([by.public, by.sign(b"gary statement 1\0" + CLUSTER + packed), packed])
    return raw


@pytest.mark.parametrize("body", LATER, ids=["kind", "further field", "long text", "form"])
def test_a_statement_from_a_later_version_is_stored_and_forwarded_but_has_no_effect(body: object) -> None:
    raw, other = signed_by_later_version(body), ledger(signed(EXPULSION))
    built = ledger(signed(EXPULSION), raw)
    assert built.digest != other.digest
    [missing] = built.without(other.ids)
    hear(other, missing)
    assert built.digest == other.digest
    assert (built.present, built.operators, set(built.expulsions)) == (FOUNDING, {}, {A})
    assert len(built.expulsions[A]) == 1


def test_a_statement_from_a_later_version_must_be_small_and_signed_by_a_root() -> None:
    built = ledger(signed_by_later_version(LATER[0], KEYS[3]))
    assert built.ids == ()
    for raw in (
        signed_by_later_version(LATER[0])[:-1] + b"?",
        signed_by_later_version(["of the future", "x" * STATEMENT_SIZE_BYTES_MAX]),
    ):
        with pytest.raises(BadStatement):
            hear(built, raw)


@pytest.mark.long
def test_a_full_ledger_rejects_further_statements() -> None:
    built = ledger(*(signed_by_later_version(["of the future", number]) for number in range(STATEMENTS_MAX)))
    with pytest.raises(BadStatement, match="full"):
        hear(built, signed_by_later_version(["of the future", STATEMENTS_MAX]))


def test_a_statement_not_signed_by_a_root_is_ignored() -> None:
    built = ledger(signed(EXPULSION, KEYS[3]))
    assert not built.expulsions
    assert built.ids == ()


def test_unknown_signers_cannot_fill_the_ledger() -> None:
    built = ledger(*(signed(Expulsion(A, f"{n}", B, b"", n), KEYS[3]) for n in range(UNSUPPORTED_MAX * 3)))
    hear(built, signed(EXPULSION))
    assert set(built.expulsions) == {A}


def test_a_new_root_is_current_at_once_and_the_old_one_is_trusted_until_its_deadline() -> None:
    built = ledger(signed(rotation(KEYS[1], until_s=1000)))
    assert built.present.public == KEYS[1].public
    assert [root.public for root in built.trusted(999.0)] == [KEYS[1].public, KEYS[0].public]
    assert [root.public for root in built.trusted(1000.0)] == [KEYS[1].public]
    assert built.until_s() == (1000.0,)
    assert built.predecessor(KEYS[1].public) == KEYS[0].public


def test_statements_of_a_former_root_stay_valid() -> None:
    """Otherwise, trust would depend on the order in which statements arrive."""
    built = ledger(signed(rotation(KEYS[1], until_s=1)), signed(EXPULSION, KEYS[0]))
    assert set(built.expulsions) == {A}


def test_of_two_concurrent_rotations_one_wins_everywhere_and_both_are_trusted_meanwhile() -> None:
    one, other = signed(rotation(KEYS[1], until_s=500)), signed(rotation(KEYS[2], until_s=700))
    winner, loser = sorted((KEYS[1].public, KEYS[2].public))
    until_s = 500 if winner == KEYS[1].public else 700
    for built in (ledger(one, other), ledger(other, one)):
        assert built.present.public == winner
        assert {root.public for root in built.trusted(0.0)} == {KEYS[0].public, winner, loser}
        assert [root.public for root in built.trusted(float(until_s))] == [winner]


def test_the_longer_chain_of_roots_wins() -> None:
    lowest = min(KEYS[1].public, KEYS[2].public)
    short, long = (KEYS[1], KEYS[2]) if lowest == KEYS[1].public else (KEYS[2], KEYS[1])
    built = ledger(signed(rotation(short)), signed(rotation(long)), signed(rotation(KEYS[3]), long))
    assert built.present.public == KEYS[3].public


def test_a_new_statement_has_no_effect_until_it_is_taken_into_the_ledger() -> None:
    built = ledger()
    digest = built.digest
    named, by_the_new = signed(rotation(KEYS[1])), signed(EXPULSION, KEYS[1])
    assert built.news(by_the_new) is None
    news = built.news(named)
    assert news is not None
    assert built.ready() == []
    assert (built.present.public, built.ids, built.digest) == (KEYS[0].public, (), digest)
    assert built.take(news)
    assert built.present.public == KEYS[1].public
    assert built.digest != digest
    assert built.news(named) is None
    assert not built.take(news)
    assert built.ready() == [by_the_new]
    assert built.ready() == []
    assert built.news(by_the_new) is not None
    assert not built.expulsions


def test_holders_of_earlier_ca_keys_are_entitled_to_the_new_key_until_an_urgent_rotation() -> None:
    assert ledger().entitling_roots(A) == ()
    one, two = signed(rotation(KEYS[1])), signed(rotation(KEYS[2]), KEYS[1])
    built = ledger(one, two)
    assert built.entitling_roots(A) == (KEYS[1].public, KEYS[0].public)
    hear(built, signed(rotation(KEYS[3], is_urgent=True), KEYS[2]))
    assert built.entitling_roots(A) == (KEYS[2].public, KEYS[1].public, KEYS[0].public)
    hear(built, signed(rotation(KEYS[4]), KEYS[3]))
    assert built.entitling_roots(A) == (KEYS[3].public,)


def test_a_losing_root_is_entitled_to_the_next_ca_key_like_the_winner() -> None:
    winner, loser = sorted(KEYS[1:3], key=lambda key: key.public)
    built = ledger(signed(rotation(winner)), signed(rotation(loser)))
    assert built.entitling_roots(A) == (loser.public, KEYS[0].public)
    hear(built, signed(rotation(KEYS[3]), winner))
    assert set(built.entitling_roots(A)) == {winner.public, loser.public, KEYS[0].public}


def test_a_rotation_to_an_earlier_root_of_the_chain_changes_nothing() -> None:
    built = ledger(signed(rotation(KEYS[1])), signed(rotation(KEYS[0]), KEYS[1]), signed(rotation(KEYS[1]), KEYS[1]))
    assert built.present.public == KEYS[1].public


def test_two_nodes_that_expel_each_other_are_both_expelled_and_listed_as_opponents() -> None:
    built = ledger(
        signed(Expulsion(A, "a", B, b"", 1)), signed(Expulsion(B, "b", A, b"", 2)), signed(Expulsion(C, "c", B, b"", 3))
    )
    assert set(built.expulsions) == {A, B, C}
    assert built.opponents(A) == (B,)
    assert built.opponents(B) == (A,)
    assert built.opponents(C) == ()


def test_a_proof_of_expulsion_contains_only_the_rotations_that_lead_to_its_signer() -> None:
    to_first, to_second = signed(rotation(KEYS[1])), signed(rotation(KEYS[2]), KEYS[1])
    others = [
        signed(Expulsion(B, "b", C, b"", 1)),
        signed(rotation(KEYS[3]), KEYS[2]),
        signed(OperatorAdmission(KEYS[4].public, A, 5)),
    ]
    expulsion = signed(EXPULSION, KEYS[2])
    built = ledger(*others[:1], to_first, to_second, *others[1:], expulsion)
    assert built.proof_of_expulsion(A) == [to_first, to_second, expulsion]
    assert set(ledger(*built.proof_of_expulsion(A)).expulsions) == {A}
    assert built.proof_of_expulsion(C) == []
    assert ledger(expulsion).proof_of_expulsion(A) == [], "the signer is unknown"


@st.composite
def histories(draw: st.DrawFn) -> list[bytes]:
    """Generate statements, each signed by a root that was introduced earlier or by an unknown key."""
    signers, raws = [KEYS[0]], []
    fresh = list(KEYS[1:5])
    for number in range(draw(st.integers(0, 8))):
        by = draw(st.sampled_from([*signers, KEYS[5]]))
        kind = draw(st.sampled_from(["rotate", "expel", "admit"]))
        if kind == "rotate" and fresh:
            new = fresh.pop()
            raws.append(signed(rotation(new, draw(st.integers(0, 2000))), by))
            if by is not KEYS[5]:
                signers.append(new)
        elif kind == "admit":
            raws.append(signed(OperatorAdmission(draw(st.sampled_from(KEYS)).public, A, number), by))
        else:
            node, author = draw(st.sampled_from([A, B, C])), draw(st.sampled_from([A, B, C]))
            raws.append(signed(Expulsion(node, "n", author, b"", number), by))
    return raws


@given(histories(), st.integers(0, 2**32), st.integers(0, 2500))
def test_ledgers_agree_for_any_order_of_statements(raws: list[bytes], seed: int, at_s: int) -> None:
    one = ledger(*raws)
    shuffled = raws * 2
    random.Random(seed).shuffle(shuffled)
    other = ledger(*shuffled)
    assert one.digest == other.digest
    assert one.present == other.present
    assert one.trusted(float(at_s)) == other.trusted(float(at_s))
    assert one.expulsions == other.expulsions
    assert one.operators == other.operators
    assert one.present in one.trusted(float(at_s))
    again = Ledger(CLUSTER, FOUNDING, random.Random(seed).sample(one.without(()), len(one.without(()))))
    assert again.digest == one.digest


@given(histories(), histories())
def test_two_ledgers_that_exchange_what_the_other_lacks_are_equal(first: list[bytes], second: list[bytes]) -> None:
    one, other = ledger(*first), ledger(*second)
    for_one, for_other = other.without(one.ids), one.without(other.ids)
    for raw in for_one:
        hear(one, raw)
    for raw in for_other:
        hear(other, raw)
    assert one.digest == other.digest
    assert not one.without(other.ids)


def recovery(old: KeyPair, new: KeyPair, *kept: bytes) -> list[bytes]:
    """Return the statements of an urgent rotation from ``old`` to ``new`` on a node that has ``kept``."""
    rotated = signed(rotation(new, is_urgent=True), old)
    ids = [read(raw, CLUSTER).id for raw in (*kept, rotated)]
    return [rotated, *(signed(part, new) for part in retirement(ids, [A, B], [A]))]


@given(st.randoms(use_true_random=False))
def test_in_any_order_only_what_the_last_retirement_keeps_counts(rng: random.Random) -> None:
    honest = [signed(EXPULSION)]
    honest += recovery(KEYS[0], KEYS[1], *honest)
    honest += recovery(KEYS[1], KEYS[2], *honest)
    forged = [signed(Expulsion(B, "b", C, b"", 1)), signed(OperatorAdmission(KEYS[5].public, A, 1), KEYS[1])]
    forged += [signed(rotation(KEYS[3]), KEYS[1]), signed(rotation(KEYS[4]), KEYS[3])]
    raws, built = rng.sample(honest + forged, len(honest + forged)), ledger()
    for raw in raws * 2:
        with contextlib.suppress(BadStatement):
            hear(built, raw)
    for each in (built, Ledger(CLUSTER, FOUNDING, raws)):
        assert (each.present.public, set(each.expulsions), each.operators) == (KEYS[2].public, {A}, {})
        assert sorted(each.without(())) == sorted(honest)


def test_of_two_rival_retirements_the_first_wins_or_on_loading_the_one_of_the_own_certificate() -> None:
    for first, second in (KEYS[1:3], KEYS[2:0:-1]):
        built = ledger(*recovery(KEYS[0], first))
        with pytest.raises(BadStatement, match="retired"):
            hear(built, recovery(KEYS[0], second)[0])
        loaded = ledger()
        both = recovery(KEYS[0], second) + recovery(KEYS[0], first)
        loaded.merge([read(raw, CLUSTER) for raw in both], first.public)
        assert built.present.public == loaded.present.public == first.public


def test_a_retirement_takes_effect_with_its_last_part_and_each_part_fits_in_a_statement() -> None:
    nodes = [f"{number:032x}" for number in range(2000)]
    rotated = sign(rotation(KEYS[1]), KEYS[0], CLUSTER)
    *parts, last = (signed(part, KEYS[1]) for part in retirement([rotated.id], nodes, nodes))
    built = ledger(signed(EXPULSION), rotated.raw, *parts)
    assert set(built.expulsions) == {A}
    hear(built, last)
    assert not built.expulsions


def test_a_removed_revocation_still_counts_after_a_restart() -> None:
    admission = OperatorAdmission(KEYS[4].public, A, 5)
    revocation = Revocation(KEYS[4].public, (grant_id(admission),), A, 6)
    built = ledger(signed(admission), signed(revocation), *recovery(KEYS[0], KEYS[1], signed(admission)))
    again = Ledger(CLUSTER, FOUNDING, [each.raw for each in built.stored.values()])
    assert (again.operators, again.revocations_to_repeat()) == ({}, [revocation])
    hear(again, signed(revocation, KEYS[1]))
    assert again.revocations_to_repeat() == []


def test_any_number_of_statements_may_be_stored_before_the_rotation_to_their_signer() -> None:
    raws = [signed(Expulsion(A, "a", B, b"", number), KEYS[1]) for number in range(UNSUPPORTED_MAX * 2)]
    assert len(Ledger(CLUSTER, FOUNDING, [*raws, signed(rotation(KEYS[1]))]).ids) == len(raws) + 1
