"""Tests that join tokens and join requests are read back intact, and that other input is rejected with a reason."""

from __future__ import annotations

import contextlib

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gary.core.access.trust.join_request import (
    Approval,
    Decision,
    InvalidJoinRequest,
    JoinRequest,
    Rejection,
    create_join_request,
    decode,
    encode,
)
from gary.core.access.trust.keys import KeyPair
from gary.core.access.trust.ledger_entries import Root
from gary.core.access.trust.tokens import LENGTH_MAX, BadToken, Token, read, write
from gary.core.io.certificate_requests import CaCreated, CertifyGuest, CreateCa, GuestCertified
from gary.daemon.access.certificates import answer
from tests.gary.facts import A, B

OURS, THEIRS = KeyPair(b"o" * 32), KeyPair(b"t" * 32)
TOKEN = Token(b"c" * 16, A, ("10.0.0.1:7946", "[fd00::1]:7946"), B, 1_700_003_600, "<root>", "<guest>", b"n" * 32)
MESSAGES: list[JoinRequest | Decision] = [
    create_join_request(OURS, b"tls public", "node-1", vouches=True),
    create_join_request(OURS, b"tls public", "node-1", vouches=False, vouched=THEIRS),
    Approval(b"c" * 16, b"s" * 32, Root(OURS.public, "<root>"), (b"one", b"two"), OURS.public, "<leaf>", b"sealed"),
    Rejection("the invitation is used up"),
]


def test_a_token_is_one_line_that_is_read_back() -> None:
    text = write(TOKEN)
    assert len(text.split()) == 1
    assert read(f"  {text[:30]}\n{text[30:]} \n") == TOKEN
    assert read(text).guest == f"guest:{B}"


def test_a_token_with_real_certificates_is_about_a_thousand_characters() -> None:
    root = answer(CreateCa("gary root 0123456789abcdef", A))
    assert isinstance(root, CaCreated)
    guest = answer(CertifyGuest(root.root_certificate, root.root_key, f"guest:{B}"))
    assert isinstance(guest, GuestCertified)
    token = Token(b"c" * 16, A, ("10.0.0.1:7946",), B, 1, root.root_certificate, guest.certificate, guest.number)
    assert len(write(token)) < 1400
    assert read(write(token)) == token


def test_the_repr_of_a_token_hides_its_secret() -> None:
    assert "nnnn" not in repr(TOKEN)


@given(st.integers(0, 10_000), st.sampled_from("AZaz09-_"))
def test_a_mistyped_or_truncated_token_is_rejected_with_a_reason(place: int, letter: str) -> None:
    text = write(TOKEN)
    place %= len(text)
    with pytest.raises(BadToken, match="token"):
        read(text[:place])
    if text[place] != letter and place < len(text) - 1:
        with pytest.raises(BadToken, match="token"):
            read(text[:place] + letter + text[place + 1 :])


@given(st.one_of(st.text(max_size=200), st.text(alphabet="ABCabc-_=", max_size=200).map("gary1.".__add__)))
def test_arbitrary_text_is_rejected_as_a_token(text: str) -> None:
    with pytest.raises(BadToken):
        read(text)


def test_an_overlong_token_is_rejected_before_parsing() -> None:
    with pytest.raises(BadToken, match="longer"):
        read("gary1." + "A" * LENGTH_MAX)


@pytest.mark.parametrize("message", MESSAGES, ids=lambda message: type(message).__name__)
def test_join_requests_and_decisions_are_read_back(message: JoinRequest | Decision) -> None:
    assert decode(encode(message)) == message


@given(st.binary(max_size=300))
def test_any_other_bytes_are_refused(data: bytes) -> None:
    with pytest.raises(InvalidJoinRequest):
        decode(data)


@given(st.sampled_from(MESSAGES), st.data())
def test_changed_bytes_decode_to_a_message_or_are_rejected(
    message: JoinRequest | Decision, data: st.DataObject
) -> None:
    raw = bytearray(encode(message))
    raw[data.draw(st.integers(0, len(raw) - 1))] = data.draw(st.integers(0, 255))
    with contextlib.suppress(InvalidJoinRequest):
        decode(bytes(raw))


def test_a_join_request_is_valid_only_if_the_node_key_has_signed_the_tls_key() -> None:
    good = create_join_request(OURS, b"tls public", "node-1", vouches=True)
    assert good.is_signed_by_node
    assert not JoinRequest(good.public, b"another", good.signature, True, "node-1").is_signed_by_node
    assert not JoinRequest(THEIRS.public, good.tls_public, good.signature, True, "node-1").is_signed_by_node


def test_only_a_holder_of_a_ca_key_can_prove_that_it_holds_the_key() -> None:
    had = create_join_request(OURS, b"tls public", "node-1", vouches=True, vouched=THEIRS)
    roots = (THEIRS.public, bytes(32))
    assert had.holds_ca_key_of(roots)
    assert not had.holds_ca_key_of([OURS.public])
    assert not had.holds_ca_key_of([])
    assert not create_join_request(OURS, b"tls public", "node-1", vouches=True).holds_ca_key_of(roots)
    borrowed = JoinRequest(THEIRS.public, b"x", b"", True, "n", had.vouched, had.proof)
    assert not borrowed.holds_ca_key_of(roots)
    unproven = JoinRequest(OURS.public, b"x", b"", True, "n", THEIRS.public, b"")
    assert not unproven.holds_ca_key_of(roots)
