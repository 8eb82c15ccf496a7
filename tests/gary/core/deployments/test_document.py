"""Tests of the deployment document: write permissions, merging of copies, and malformed entries."""

from __future__ import annotations

import random
from collections.abc import Callable
from dataclasses import replace

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from gary.core.deployments.containers.exit_records import TerminalStatus
from gary.core.deployments.documents.document_entries import MAPS, Fact, decode_number, encode_carried
from gary.core.deployments.documents.document_write_rules import author_of, permit
from gary.core.deployments.documents.draft import Draft
from gary.core.deployments.documents.members import DocumentMember, Grant, MemberRole
from gary.core.deployments.documents.membership_proofs import proofs_of_instances
from gary.core.deployments.documents.promises import Promise, PromiseState
from gary.core.deployments.documents.state import State
from gary.model.identity import Claim, Generation
from gary.model.reasons import Reason
from gary.spec import Mount, MountType, Partition, encode, fingerprint
from tests.gary.facts import G1, G2, G3, INSTANCE, A, B, C, Copy, merge_all, promise, service, spec, state

ACTOR_A = bytes.fromhex(A) + b"process1"


def invited(by: str = A) -> bytes:
    return bytes(msgpack.packb(["invited", by]))


def membership(role: str, inviter: str = A) -> bytes:
    return bytes(msgpack.packb([role, inviter]))


# Write permissions


KEY, VERIFICATION_SECRET = b"k" * 32, b"w" * 16
OPERATOR = f"{INSTANCE}/{KEY.hex()}"


def grant(by: str = A) -> bytes:
    packed: bytes = msgpack.packb([True, by, VERIFICATION_SECRET, 3, 0, False])
    return packed


@pytest.mark.parametrize(
    ("name", "key", "before", "after"),
    [
        ("specs", str(G1), None, b"any"),
        ("removed", INSTANCE, None, b"\xc3"),
        ("removed", INSTANCE, b"\xc3", b"\xc3"),
        ("meta", "schema", None, b"\x01"),
        ("members", A, None, membership("member")),
        ("members", A, membership("member"), membership("left")),
        ("members", B, None, invited()),
        ("members", B, membership("left", B), invited()),
        ("members", B, membership("forgotten"), invited()),
        ("members", B, membership("member", B), membership("forgotten")),
        ("promises", f"{A}/web/1", b"old", b"new"),
        ("verdicts", f"{G2}/{A}/web/1", None, b"\xc3"),
        ("calling", B, b"old", b"new"),
        ("releases", f"{B}/web/1", None, b"new"),
        ("operators", OPERATOR, None, grant()),
        ("operators", OPERATOR, grant(B), msgpack.packb([False, A, b"", 3, 0, False])),
        ("breaks", A, b"\x01", b"\x02"),
        ("carried", f"{A}/promises/{B}/web/1", None, encode_carried(Fact(0, 7, b"any"))),
        ("meta", "epoch", None, b"\x01"),
    ],
)
def test_a_node_may_write_its_own_facts(name: str, key: str, before: bytes | None, after: bytes) -> None:
    assert permit(ACTOR_A, name, key, before, after) is None


@pytest.mark.parametrize(
    ("name", "key", "before", "after"),
    [
        ("specs", str(Generation(INSTANCE, 5, B)), None, b"any"),
        ("specs", str(G1), b"old", b"new"),
        ("specs", str(G1), b"old", b"old"),
        ("removed", INSTANCE, b"\xc3", b"\xc2"),
        ("meta", "schema", b"\x01", b"\x02"),
        ("members", B, None, membership("member")),
        ("members", B, membership("member", B), membership("left")),
        ("members", B, membership("member", B), invited()),
        ("members", B, None, b"junk"),
        ("members", B, b"junk", invited()),
        ("promises", f"{B}/web/1", None, b"new"),
        ("promises", f"{B}/web/1", b"old", b"new"),
        ("verdicts", f"{G2}/{B}/web/1", None, b"\xc3"),
        ("verdicts", f"{G2}/{A}/web/1", b"\xc3", b"\xc2"),
        ("breaks", B, None, b"\x01"),
        ("carried", f"{B}/promises/{A}/web/1", None, encode_carried(Fact(0, 7, b"any"))),
        ("carried", f"{A}/promises/{B}/web/1", None, b"any"),
        ("carried", f"{A}/carried/{B}/specs/x", None, encode_carried(Fact(0, 7, b"any"))),
        ("carried", f"{A}/meta/epoch", None, encode_carried(Fact(0, 7, b"\x05"))),
        ("carried", f"{A}/promises/", None, encode_carried(Fact(0, 7, b"any"))),
        ("carried", f"{A}/promises/{B}/web/1", None, encode_carried(Fact(2**62, 7, b"any"))),
        ("meta", "epoch", None, b"\x00"),
        ("meta", "epoch", None, b"junk"),
        ("meta", "epoch", b"\x01", b"\x02"),
        ("operators", OPERATOR, None, grant(B)),
        ("operators", OPERATOR, grant(), b"junk"),
        ("operators", f"{INSTANCE}/{KEY.hex().upper()}", None, grant()),
        ("operators", f"{INSTANCE}/{KEY.hex()[2:]}", None, grant()),
        ("operators", f"/{KEY.hex()}", None, grant()),
        ("operators", OPERATOR, None, msgpack.packb([True, A, b"short", 3, 0, False])),
        ("operators", OPERATOR, None, msgpack.packb([False, A, b"w" * 16, 3, 0, False])),
        ("operators", OPERATOR, None, msgpack.packb(["yes", A, b"w" * 16, 3, 0, False])),
        ("nonsense", A, None, b""),
    ],
)
def test_a_node_may_not_write_the_facts_of_another_node_or_immutable_facts(
    name: str, key: str, before: bytes | None, after: bytes
) -> None:
    assert permit(ACTOR_A, name, key, before, after)


@given(
    st.binary(min_size=24, max_size=24),
    st.sampled_from([*MAPS, "other"]),
    st.one_of(st.text(max_size=60), st.sampled_from([A, f"{A}/web/1", str(G1), f"{G1}/{A}/web/1"])),
    st.one_of(st.none(), st.binary(max_size=60), st.just(membership("member"))),
    st.one_of(st.binary(max_size=60), st.just(membership("member"))),
)
def test_any_write_is_permitted_or_refused_with_a_reason(
    actor: bytes, name: str, key: str, before: bytes | None, after: bytes
) -> None:
    verdict = permit(actor, name, key, before, after)
    assert verdict is None or verdict
    if name in ("promises", "breaks", "carried") and key.partition("/")[0] != author_of(actor):
        assert verdict is not None


def test_a_promise_forged_for_another_node_is_rejected_by_its_receivers() -> None:
    forger, honest = Copy(B), Copy(C)
    change = forger.write_raw("promises", f"{A}/web/1", b"anything")
    assert honest.hear([change]) == ("cannot write another node's promise to run a replica",)
    assert honest.state.promises == ()


def test_a_draft_refuses_to_write_facts_of_another_node() -> None:
    draft = Draft(A)
    with pytest.raises(AssertionError):
        draft.promise(promise(B))
    with pytest.raises(AssertionError):
        draft.promise(replace(promise(A), claim=Claim(1, B)))
    with pytest.raises(AssertionError):
        draft.deploy(Generation(INSTANCE, 1, B), spec())
    assert not draft


# Every kind of fact that a draft writes is accepted and read back by other nodes


def draft_with_every_fact(copy: Copy) -> Draft:
    draft = copy.draft()
    draft.raise_format(2)
    draft.deploy(Generation(INSTANCE, 7, copy.node), spec(service(replicas=3)))
    draft.stay(copy.node)
    draft.invite(C)
    draft.promise(
        promise(copy.node, generation=Generation(INSTANCE, 7, copy.node), once_healthy=True, reason=Reason("x"))
    )
    draft.record_failure(G2, "web/1")
    draft.call(C)
    draft.call("")
    draft.release(C, "web/2")
    draft.end(TerminalStatus(copy.node, "web/3", 7, "container", Reason("it fails")))
    draft.grant(INSTANCE, KEY, VERIFICATION_SECRET)
    draft.revoke(INSTANCE, b"r" * 32)
    return draft


def test_facts_written_by_a_draft_are_accepted_and_read_back_by_other_nodes() -> None:
    mine, other = Copy(A), Copy(B)
    change = mine.write(draft_with_every_fact(mine))
    assert other.hear([change]) == ()
    generation = Generation(INSTANCE, 7, A)
    doc_state = other.state
    assert doc_state == mine.state
    assert doc_state.specs == {generation: spec(service(replicas=3))}
    assert doc_state.members == {A: DocumentMember(MemberRole.MEMBER, A), C: DocumentMember(MemberRole.INVITED, A)}
    assert doc_state.promises == (promise(A, generation=generation, once_healthy=True, reason=Reason("x")),)
    assert doc_state.verdicts == {(G2, A, "web/1")}
    assert doc_state.calling == {C: A, "": A}
    assert doc_state.releases == {(C, "web/2")}
    assert doc_state.endings == (TerminalStatus(A, "web/3", 7, "container", Reason("it fails")),)
    assert doc_state.operators == {KEY: Grant(True, A, VERIFICATION_SECRET)}
    assert doc_state.grants[INSTANCE, b"r" * 32] == Grant(False, A, b"")
    assert doc_state.malformed == 0


def test_operators_are_the_keys_granted_for_an_instance_that_was_not_removed() -> None:
    copy = Copy(A)
    for instance, key in (("life1", KEY), ("life2", b"2" * 32), ("life3", b"3" * 32)):
        draft = copy.draft()
        draft.deploy(Generation(instance, 7, A), spec())
        draft.grant(instance, key, VERIFICATION_SECRET)
        copy.write(draft)
    draft = copy.draft()
    draft.remove("life2")
    draft.revoke("life3", b"3" * 32)
    copy.write(draft)
    assert set(copy.state.operators) == {KEY}


def test_a_concurrent_grant_and_revocation_converge() -> None:
    copies = [Copy(A), Copy(B)]
    copies[0].write(draft_with_every_fact(copies[0]))
    merge_all(copies)
    for copy, is_granted in zip(copies, (True, False), strict=True):
        draft = copy.draft()
        if is_granted:
            draft.grant(INSTANCE, KEY, b"W" * 16)
        else:
            draft.revoke(INSTANCE, KEY)
        copy.write(draft)
    merge_all(copies)
    assert copies[0].state == copies[1].state


def test_writing_the_same_facts_again_creates_no_change() -> None:
    copy = Copy(A)
    assert copy.write(draft_with_every_fact(copy))
    assert copy.write(draft_with_every_fact(copy)) == b""


def test_a_long_reason_is_truncated() -> None:
    copy = Copy(A)
    draft = copy.draft()
    draft.promise(promise(A, reason=Reason("r" * 10_000)))
    copy.write(draft)
    assert len(copy.state.promises[0].reason.text) == 300


def test_documents_that_were_created_independently_merge() -> None:
    copies = [Copy(node) for node in (A, B, C)]
    for copy in copies:
        copy.write(draft_with_every_fact(copy))
    merge_all(copies)
    assert copies[0].state == copies[1].state == copies[2].state
    assert len(copies[0].state.promises) == 3
    assert copies[0].state.effective == Generation(INSTANCE, 7, C)
    assert copies[0].state.format == 2


@given(st.randoms(use_true_random=False), st.lists(st.sampled_from([0, 1, 2]), min_size=2, max_size=12))
def test_the_state_is_the_same_for_the_same_changes_in_any_order(rng: random.Random, steps: list[int]) -> None:
    copies = [Copy(node) for node in (A, B, C)]
    all_changes: list[bytes] = []
    for number, place in enumerate(steps):
        copy = copies[place]
        copy.hear(rng.sample(all_changes, rng.randint(0, len(all_changes))))
        draft = copy.draft()
        draft.promise(promise(copy.node, "web/1", lamport=number + 1, state=rng.choice(list(PromiseState))))
        match rng.randrange(5):
            case 0:
                draft.stay(A)
            case 1:
                draft.leave()
            case 2:
                draft.call(B)
            case 3:
                draft.forget(B)
        all_changes.append(copy.write(draft))
    readers = [Copy(node) for node in (A, B)]
    for reader in readers:
        received = [*all_changes, *rng.sample(all_changes, rng.randint(0, len(all_changes)))]
        rng.shuffle(received)
        for start in range(0, len(received), 3):
            reader.hear(received[start : start + 3])
            assert isinstance(reader.state, State)
    assert readers[0].state == readers[1].state


def test_a_member_that_rejoins_can_claim_the_same_slot_again() -> None:
    copy = Copy(A)
    for _ in range(2):
        draft = copy.draft()
        draft.stay(A)
        draft.promise(promise(A, "web/1", lamport=copy.state.lamport + 1, state=PromiseState.STARTING))
        copy.write(draft)
        assert [kept.slot for kept in copy.state.promises_of(A)] == ["web/1"]
        draft = copy.draft()
        draft.leave()
        copy.write(draft)
        assert copy.state.promises_of(A) == ()


# Malformed entries

NESTED = b"\x91" * 1000 + b"\xc0"
PROMISE_FIELDS = [3, str(G1), 1, "healthy", True, False, [B], {"text": "why", "code": "other"}, {}]
plain = st.recursive(
    st.one_of(
        st.none(), st.booleans(), st.integers(-(2**40), 2**40), st.floats(), st.text(max_size=5), st.binary(max_size=5)
    ),
    lambda inner: st.one_of(
        st.lists(inner, max_size=4),
        st.dictionaries(st.text(max_size=3), inner, max_size=3),
        st.builds(msgpack.ExtType, st.integers(0, 127), st.binary(max_size=4)),
    ),
    max_leaves=8,
)


@st.composite
def nearly_a_promise(draw: st.DrawFn) -> bytes:
    fields = list(PROMISE_FIELDS)
    fields[draw(st.integers(0, len(fields) - 1))] = draw(plain)
    return bytes(msgpack.packb(fields[: draw(st.integers(5, 8))]))


values = st.one_of(st.binary(max_size=40), plain.map(lambda value: bytes(msgpack.packb(value))), nearly_a_promise())
keys = st.one_of(
    st.text(st.characters(exclude_categories=["Cs"]), min_size=1, max_size=40),
    st.sampled_from([A, f"{A}/web/1", str(G1), f"{G1}/{A}/web/1", "-", f"{A}/", "/", f"{G1}/{A}"]),
)


@given(st.lists(st.tuples(st.sampled_from(sorted({*MAPS} - {"breaks"})), keys, values), min_size=1, max_size=6))
def test_any_bytes_in_any_register_are_a_fact_or_counted_as_malformed(writes: list[tuple[str, str, bytes]]) -> None:
    copy = Copy(A)
    draft = copy.draft()
    draft.stay(A)
    draft.promise(promise(A, "db/7"))
    copy.write(draft)
    for name, key, value in writes:
        copy.document.replica.put({(name, key): value})
    doc_state = copy.state
    assert promise(A, "db/7") in doc_state.promises
    kinds = (
        doc_state.specs,
        doc_state.superseded,
        doc_state.removed,
        doc_state.members,
        doc_state.promises,
        doc_state.verdicts,
        doc_state.calling,
        doc_state.releases,
    )
    facts = sum(map(len, (*kinds, doc_state.grants)))
    registers = sum(len(copy.document.replica.items(name)) for name in MAPS if name != "meta")
    assert facts + doc_state.malformed == registers


@pytest.mark.parametrize(
    ("name", "key", "value"),
    [
        ("promises", f"{B}/web/1", msgpack.packb(PROMISE_FIELDS)[:-4] + NESTED),
        ("promises", f"{B}/web/1", msgpack.packb(PROMISE_FIELDS)[:-4] + b"\x81\xa1a\x91" * 128 + b"\xc0"),
        ("members", B, b"\x92" + NESTED + msgpack.packb(B)),
        ("removed", "x" * 100, msgpack.packb(True)),
        ("specs", f"{'中' * 32}.1.{B}", encode(spec())),
    ],
    ids=["deep promise", "promise just too deep", "deep membership", "long key", "wide key"],
)
def test_entries_that_are_too_deep_or_too_long_are_counted_as_malformed(name: str, key: str, value: bytes) -> None:
    forger, honest = Copy(B), Copy(A)
    honest.hear([forger.write_raw(name, key, value)])
    assert honest.state.malformed == 1
    assert proofs_of_instances(honest.state, A, B) == ()


@given(st.sampled_from([A, B, "-", "x"]), st.one_of(values, st.integers(1, 9).map(msgpack.packb)))
def test_only_a_numeric_break_invalidates_promises_and_other_values_are_malformed(key: str, value: bytes) -> None:
    copy = Copy(A)
    draft = copy.draft()
    draft.promise(promise(A))
    copy.write(draft)
    copy.write_raw("breaks", key, value)
    is_number = decode_number(value) is not None
    assert copy.state.malformed == (not is_number)
    assert bool(copy.state.promises) == (not is_number or key != A)


@pytest.mark.parametrize("place", range(8))
@pytest.mark.parametrize("wrong", [None, -1, 2**63, b"\xff", [], {}, {"a": [1]}, msgpack.Timestamp(1)], ids=repr)
def test_a_promise_with_a_wrong_field_does_not_raise(place: int, wrong: object) -> None:
    fields = [*PROMISE_FIELDS[:place], wrong, *PROMISE_FIELDS[place + 1 :]]
    copy = Copy(A)
    copy.write_raw("promises", f"{A}/web/1", msgpack.packb(fields))
    assert len(copy.state.promises) + copy.state.malformed == 1


def test_a_spec_with_trailing_bytes_is_counted_as_malformed() -> None:
    copy = Copy(A)
    copy.write_raw("specs", str(G1), encode(spec()) + b"more")
    assert copy.state.malformed == 1
    assert copy.state.spec is None


# State derived from the facts


def test_the_highest_generation_of_an_instance_that_was_not_removed_is_effective() -> None:
    other = Generation("other", 99 << 16, B)
    specs = {G1: spec(), G3: spec(resilience=5), G2: spec(), other: spec()}
    assert state(specs=specs).effective == other
    assert state(specs=specs, removed=frozenset({"other"})).effective == G3
    assert state(specs=specs, removed=frozenset({"other", INSTANCE})).is_removed
    assert state(specs=specs).number(G2) == 2


def test_an_empty_document_is_not_a_removed_one() -> None:
    assert not State().is_removed
    assert State().effective is None


def test_removal_wins_over_any_later_generation_of_the_instance() -> None:
    copies = [Copy(A), Copy(B)]
    draft = copies[0].draft()
    draft.deploy(G1, spec())
    copies[1].hear([copies[0].write(draft)])
    removal, update = copies[0].draft(), copies[1].draft()
    removal.remove(INSTANCE)
    update.deploy(Generation(INSTANCE, G3.clock, B), spec(service(replicas=9)))
    copies[0].write(removal)
    copies[1].write(update)
    merge_all(copies)
    assert copies[0].state.is_removed
    assert copies[1].state.is_removed


def test_a_promise_of_an_earlier_generation_is_current_when_its_container_is_the_same() -> None:
    same, changed = spec(service(replicas=5)), spec(service(image="shop/web:2"))
    old = promise(A)
    assert state(old, specs={G1: spec(), G2: same}).versions.is_current(old)
    assert not state(old, specs={G1: spec(), G2: changed}).versions.is_current(old)
    assert not state(old, specs={}).versions.is_current(old)


def test_failure_records_count_until_the_next_deploy() -> None:
    verdicts = frozenset({(G1, A, "web/1"), (G2, B, "web/1"), (G2, C, "web/2")})
    updated = {G1: spec(), G2: spec(service(image="shop/web:2"))}
    assert state(specs=updated, verdicts=verdicts).failed_at("web/1") == {B}
    assert state(specs={G1: spec()}, verdicts=verdicts).failed_at("web/1") == {A}


def test_the_latest_terminal_status_decides_whether_a_slot_has_completed() -> None:
    done = TerminalStatus(A, "web/1", 1, fingerprint(service()))
    assert state(endings=(done,)).has_completed("web/1", B)
    assert not state(endings=(done,)).has_completed("web/2", B)
    assert not state(endings=(replace(done, reason=Reason("it fails")),)).has_completed("web/1", B)
    assert not state(endings=(replace(done, node=B, turn=2, fingerprint=""), done)).has_completed("web/1", C)
    assert not state(endings=(done,), specs={G1: spec(service(image="shop/web:2"))}).has_completed("web/1", B)


def test_a_job_with_data_counts_as_completed_only_on_the_node_with_the_data() -> None:
    writes = service(mounts=(Mount(MountType.VOLUME, "data", "/data"),), partition=Partition.HOLD)
    doc_state = state(endings=(TerminalStatus(A, "web/1", 1, fingerprint(writes)),), specs={G1: spec(writes)})
    assert doc_state.has_completed("web/1", A)
    assert not doc_state.has_completed("web/1", B)


def test_members_that_left_or_were_forgotten_are_not_holders() -> None:
    roles = {
        A: MemberRole.MEMBER,
        B: MemberRole.LEFT,
        C: MemberRole.INVITED,
        G1.author[:-1] + "9": MemberRole.FORGOTTEN,
    }
    doc_state = state(members={node: DocumentMember(role, A) for node, role in roles.items()})
    assert doc_state.holders == (A, C)


def test_promises_of_a_node_exclude_withdrawn_ones() -> None:
    doc_state = state(promise(A, state=PromiseState.WITHDRAWN), promise(A, "web/2"))
    assert [p.slot for p in doc_state.promises_of(A)] == ["web/2"]
    assert doc_state.promise(A, "web/1") == promise(A, state=PromiseState.WITHDRAWN)
    assert doc_state.promise(B, "web/1") is None


def test_a_promise_is_a_value() -> None:
    assert isinstance(hash(promise(A)), int)
    assert promise(A) == Promise(A, "web/1", Claim(1, A), G1, 1, PromiseState.HEALTHY)


def test_a_promise_of_a_member_that_left_is_ignored_until_it_rejoins() -> None:
    copies = [Copy(node) for node in (A, B)]
    acts: list[Callable[[Draft], None]] = [lambda draft: draft.stay(B), lambda draft: draft.leave()]
    acts.append(lambda draft: draft.promise(promise(B, "web/1", lamport=1)))
    for act in acts:
        draft = copies[1].draft()
        act(draft)
        copies[0].hear([copies[1].write(draft)])
    assert [copy.state.promises for copy in copies] == [(), ()]
    draft = copies[1].draft()
    draft.stay(B)
    copies[0].hear([copies[1].write(draft)])
    assert [copy.state.promises for copy in copies] == [(promise(B, "web/1", lamport=1),)] * 2
