"""Tests of key pairs: signatures, encryption and derived WireGuard keys."""

from __future__ import annotations

import base64
import os
import shutil
import subprocess

import pytest
from hypothesis import given
from hypothesis import strategies as st
from nacl.bindings import crypto_scalarmult_base

from gary.core.access.trust.keys import (
    BadSeal,
    KeyPair,
    is_key,
    is_signed,
    node_id_of,
    seal,
    wireguard_public,
)
from gary.model.identity import is_node_id

OURS, THEIRS = KeyPair(b"o" * 32), KeyPair(b"t" * 32)


def test_a_node_id_is_a_hash_of_the_public_key() -> None:
    assert is_node_id(node_id_of(OURS.public))
    assert node_id_of(OURS.public) != node_id_of(THEIRS.public)


@given(st.binary(max_size=200), st.integers(0, 63))
def test_a_signature_is_valid_for_one_message_and_one_key(message: bytes, place: int) -> None:
    signature = OURS.sign(message)
    assert is_signed(OURS.public, message, signature)
    assert not is_signed(OURS.public, message + b"!", signature)
    assert not is_signed(THEIRS.public, message, signature)
    changed = bytearray(signature)
    changed[place] ^= 1
    assert not is_signed(OURS.public, message, bytes(changed))


@given(st.binary(max_size=200))
def test_only_the_owner_of_the_key_can_open_a_sealed_message(message: bytes) -> None:
    sealed = seal(OURS.public, message, os.urandom)
    assert len(sealed) == len(message) + 32 + 24 + 16  # The sender's public key, the nonce and the tag.
    assert OURS.open(sealed) == message
    assert len(message) < 4 or message not in sealed
    with pytest.raises(BadSeal):
        THEIRS.open(sealed)


@given(st.binary(max_size=200))
def test_arbitrary_bytes_are_rejected_as_a_sealed_message_key_or_signature(data: bytes) -> None:
    with pytest.raises(BadSeal):
        OURS.open(data)
    assert not is_signed(data, b"message", data)
    if len(data) != 32:
        with pytest.raises(BadSeal):
            seal(data, b"message", os.urandom)


def test_a_key_pair_does_not_show_its_secret() -> None:
    assert (b"o" * 32).hex() not in repr(OURS)
    assert "oooo" not in repr(OURS)


@given(st.binary(max_size=200))
def test_only_the_two_ends_of_a_channel_can_seal_or_open_its_messages(message: bytes) -> None:
    third = KeyPair(b"x" * 32)
    sealed = OURS.channel(THEIRS.public).seal(message, os.urandom)
    assert THEIRS.channel(OURS.public).open(sealed) == message
    for stranger in (third.channel(OURS.public), third.channel(THEIRS.public), OURS.channel(third.public)):
        with pytest.raises(BadSeal):
            stranger.open(sealed)
    with pytest.raises(BadSeal):
        THEIRS.channel(OURS.public).open(message)


def test_a_channel_to_an_invalid_key_is_rejected() -> None:
    with pytest.raises(BadSeal):
        OURS.channel(b"short")


# WireGuard


@given(st.binary(min_size=32, max_size=32))
def test_the_derived_wireguard_public_key_matches_the_derived_private_key(seed: bytes) -> None:
    pair = KeyPair(seed)
    assert wireguard_public(pair.public) == crypto_scalarmult_base(pair.wireguard)


@pytest.mark.skipif(shutil.which("wg") is None, reason="needs the program wg")
def test_wireguard_finds_the_same_public_key() -> None:
    for number in range(20):
        pair = KeyPair(bytes([number]) * 32)
        result = subprocess.run(
            ["wg", "pubkey"], input=base64.b64encode(pair.wireguard), capture_output=True, timeout=10, check=True
        )
        assert base64.b64decode(result.stdout) == wireguard_public(pair.public)


@given(st.binary(max_size=64))
def test_no_wireguard_key_is_derived_from_an_invalid_key(data: bytes) -> None:
    if is_key(data):
        assert len(wireguard_public(data)) == 32
    else:
        with pytest.raises(ValueError, match="key"):
            wireguard_public(data)
