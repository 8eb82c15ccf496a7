"""Tests of the proofs with which a node shows that it knows a deployment."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from gary.core.deployments.documents.members import Grant
from gary.core.deployments.documents.membership_proofs import digest, is_proven, proof_of_instance, proofs
from gary.core.deployments.documents.state import State
from gary.model.identity import Generation
from tests.gary.facts import G1, INSTANCE, A, B, C, spec, state

KEY, VERIFICATION_SECRET = b"k" * 32, b"w" * 16


def founded(instance: str, *, secret: bytes = b"", removed: frozenset[str] = frozenset()) -> State:
    grants = {(instance, KEY): Grant(True, A, secret)} if secret else {}
    return state(specs={Generation(instance, 1, A): spec()}, grants=grants, removed=removed)


def test_nodes_that_know_the_same_instance_accept_each_others_proofs() -> None:
    assert is_proven(founded("life1"), proofs(founded("life1"), A, B), A, B)
    assert not is_proven(founded("life1"), proofs(founded("life2"), A, B), A, B)
    assert is_proven(founded("life1"), [proof_of_instance("life1", A, B)], A, B)


def test_two_instances_created_by_one_operator_accept_each_others_proofs() -> None:
    ours, theirs = founded("life1", secret=VERIFICATION_SECRET), founded("life2", secret=VERIFICATION_SECRET)
    assert is_proven(ours, proofs(theirs, B, A), B, A)
    assert not is_proven(ours, proofs(founded("life2", secret=b"x" * 16), B, A), B, A)


def test_a_proof_is_valid_only_for_its_sender_and_receiver() -> None:
    known = founded("life1", secret=VERIFICATION_SECRET)
    shown = proofs(known, A, B)
    assert not is_proven(known, shown, B, C)
    assert not is_proven(known, shown, A, C)
    assert not is_proven(known, shown, B, A)
    assert not is_proven(known, shown, C, B)


def test_a_removed_instance_proves_nothing() -> None:
    ended = founded("life1", secret=VERIFICATION_SECRET, removed=frozenset({"life1"}))
    assert proofs(ended, A, B) == ()
    assert not is_proven(ended, proofs(founded("life1", secret=VERIFICATION_SECRET), A, B), A, B)


@given(st.lists(st.binary(max_size=20), max_size=5))
def test_arbitrary_bytes_prove_nothing(given_: list[bytes]) -> None:
    assert not is_proven(founded("life1", secret=VERIFICATION_SECRET), given_, A, B)


def test_a_digest_neither_reveals_nor_proves_the_instance() -> None:
    assert digest(INSTANCE) != digest("life2")
    assert INSTANCE not in digest(INSTANCE)
    assert not is_proven(state(specs={G1: spec()}), [bytes.fromhex(digest(INSTANCE))], A, B)
