"""Tests of signed, encrypted commands and responses that pass through an untrusted relay node."""

from __future__ import annotations

import os
import random
from collections.abc import Mapping
from dataclasses import replace
from typing import Any

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from gary.core.access.trust import envelope
from gary.core.access.trust.envelope import (
    AnswerItem,
    AnswerSealer,
    BadEnvelope,
    SentCommand,
    SignedCommand,
    open_command,
    seal_command,
    sign_command,
)
from gary.core.access.trust.keys import KeyPair, node_id_of, seal

OPERATOR, NODE, OTHER = KeyPair(b"o" * 32), KeyPair(b"n" * 32), KeyPair(b"x" * 32)


def signed_command(operation: str = "status", **arguments: Any) -> SentCommand:
    return sign_command(
        OPERATOR,
        NODE.public,
        deployment="d" * 32,
        node=node_id_of(NODE.public),
        boot_epoch=3,
        at_s=1e9,
        operation=operation,
        arguments=arguments,
        entropy=os.urandom,
    )


def sealer_for(sent: SentCommand, node: KeyPair = NODE) -> AnswerSealer:
    return AnswerSealer(open_command(sent.envelope, NODE), node, os.urandom)


_json = st.recursive(
    st.none() | st.booleans() | st.integers(-(2**31), 2**31) | st.text(max_size=8) | st.binary(max_size=8),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=4), inner, max_size=3),
    max_leaves=8,
)


@given(st.text(max_size=20), st.dictionaries(st.text(max_size=8), _json, max_size=4))
def test_a_command_arrives_unchanged(operation: str, arguments: Mapping[str, Any]) -> None:
    command = open_command(signed_command(operation, given=arguments).envelope, NODE)
    assert (command.operator, command.node, command.boot_epoch, command.at_s) == (
        OPERATOR.public,
        node_id_of(NODE.public),
        3,
        1e9,
    )
    assert (command.operation, command.arguments) == (operation, {"given": arguments})


def test_identical_commands_get_different_envelopes_and_ids() -> None:
    first, second = signed_command(), signed_command()
    assert first.envelope != second.envelope
    assert open_command(first.envelope, NODE).id != open_command(second.envelope, NODE).id


def test_an_envelope_hides_its_contents_and_only_its_recipient_can_open_it() -> None:
    envelope = signed_command("deploy", secret="canary").envelope
    assert b"canary" not in envelope
    assert b"deploy" not in envelope
    assert OPERATOR.public not in envelope
    with pytest.raises(BadEnvelope):
        open_command(envelope, OTHER)


@given(st.integers(0, 10_000), st.integers(1, 255))
def test_a_modified_envelope_is_rejected(place: int, change: int) -> None:
    envelope = bytearray(signed_command().envelope)
    envelope[place % len(envelope)] ^= change
    with pytest.raises(BadEnvelope):
        open_command(bytes(envelope), NODE)


@given(st.binary(max_size=400))
def test_arbitrary_bytes_are_rejected_as_an_envelope_or_a_response(data: bytes) -> None:
    with pytest.raises(BadEnvelope):
        open_command(data, NODE)
    with pytest.raises(BadEnvelope):
        open_command(seal(NODE.public, data, os.urandom), NODE)
    with pytest.raises(BadEnvelope):
        signed_command().open(data)


_FIELDS: list[Any] = [1, OPERATOR.public, "d" * 32, "a" * 32, 1, 1e9, b"i" * 16, "status", {}, OTHER.public]


@given(st.integers(0, len(_FIELDS) - 1), _json | st.floats())
def test_a_signed_command_with_any_value_in_a_field_is_valid_or_rejected(place: int, value: object) -> None:
    fields = [*_FIELDS[:place], value, *_FIELDS[place + 1 :]]
    body = msgpack.packb(fields)
    signed = seal(NODE.public, OPERATOR.sign(b"gary order\0" + body) + body, os.urandom)
    try:
        command = open_command(signed, NODE)
    except BadEnvelope:
        return
    assert isinstance(command, SignedCommand)
    assert command.operator == OPERATOR.public


def test_a_command_signed_with_another_operators_key_is_rejected() -> None:
    command = replace(open_command(signed_command().envelope, NODE), operator=OTHER.public)
    with pytest.raises(BadEnvelope, match="invalid signature"):
        open_command(seal_command(command, NODE.public, OPERATOR, os.urandom), NODE)


def test_a_signature_without_the_command_prefix_is_rejected() -> None:
    body = msgpack.packb(_FIELDS)
    with pytest.raises(BadEnvelope, match="invalid signature"):
        open_command(seal(NODE.public, OPERATOR.sign(body) + body, os.urandom), NODE)


def test_an_oversized_command_is_neither_signed_nor_opened(monkeypatch: pytest.MonkeyPatch) -> None:
    large = signed_command("deploy", spec="x" * 2000).envelope
    monkeypatch.setattr(envelope, "ENVELOPE_SIZE_BYTES_MAX", 1000)
    with pytest.raises(BadEnvelope, match="the limit is 1000"):
        signed_command("deploy", spec="x" * 2000)
    with pytest.raises(BadEnvelope, match="encrypted command is too large"):
        open_command(large, NODE)


def test_an_invalid_recipient_key_is_rejected() -> None:
    command = open_command(signed_command().envelope, NODE)
    with pytest.raises(BadEnvelope):
        seal_command(command, b"short", OPERATOR, os.urandom)
    with pytest.raises(BadEnvelope):
        AnswerSealer(replace(command, answers=b"short"), NODE, os.urandom)


# Responses


def test_responses_arrive_in_order_and_the_last_one_finishes_the_stream() -> None:
    sent = signed_command()
    answers = sealer_for(sent)
    for number in range(3):
        assert sent.open(answers.seal({"line": number}, last=False)) == AnswerItem({"line": number}, False, 0)
    assert not sent.is_answered
    assert sent.open(answers.seal({}, last=True)) == AnswerItem({}, True, 0)
    assert sent.is_answered


def test_a_response_from_another_node_is_rejected() -> None:
    sent = signed_command()
    with pytest.raises(BadEnvelope):
        sent.open(sealer_for(sent, OTHER).seal({"state": "whole"}, last=True))


def test_a_response_to_another_command_is_rejected_even_with_the_same_response_key() -> None:
    sent = signed_command()
    command = open_command(sent.envelope, NODE)
    elsewhere = AnswerSealer(replace(command, id=b"0" * 16), NODE, os.urandom)
    with pytest.raises(BadEnvelope, match="different command"):
        sent.open(elsewhere.seal({}, last=True))
    with pytest.raises(BadEnvelope):
        signed_command().open(sealer_for(sent).seal({}, last=True))


@given(st.integers(0, 10_000), st.integers(1, 255))
def test_a_modified_response_is_rejected(place: int, change: int) -> None:
    sent = signed_command()
    sealed = bytearray(sealer_for(sent).seal({"state": "whole"}, last=True))
    sealed[place % len(sealed)] ^= change
    with pytest.raises(BadEnvelope):
        sent.open(bytes(sealed))
    assert not sent.is_answered


@given(st.randoms(use_true_random=False), st.integers(1, 8), st.floats(0.0, 0.6))
def test_dropped_duplicated_and_reordered_responses_are_detected(rng: random.Random, count: int, loss: float) -> None:
    """Items are delivered in order and at most once, each with the number of items missing before it."""
    sent = signed_command()
    answers = sealer_for(sent)
    sealed = [answers.seal({"n": number}, last=number == count - 1) for number in range(count)]
    arriving = [envelope_bytes for envelope_bytes in sealed if rng.random() >= loss]
    arriving += rng.sample(sealed, rng.randint(0, count))
    rng.shuffle(arriving)
    received: list[AnswerItem] = []
    for envelope_bytes in arriving:
        try:
            received.append(sent.open(envelope_bytes))
        except BadEnvelope:
            continue
    places = [item.content["n"] for item in received]
    assert places == sorted(set(places))
    assert [item.lost for item in received] == [
        at - before - 1 for before, at in zip([-1, *places], places, strict=False)
    ]
    assert sent.is_answered is (count - 1 in places)
