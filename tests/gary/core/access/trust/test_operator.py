"""Tests of the operator client with an untrusted local agent, and with nodes that may falsely claim a deployment."""

from __future__ import annotations

import base64
import os
import random
from collections.abc import Callable, Iterator, Mapping
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gary.core.access.trust.credentials import BadCredential, Credential, credential, read_credential, read_key
from gary.core.access.trust.envelope import AnswerSealer, open_command
from gary.core.access.trust.keys import KeyPair, node_id_of
from gary.core.client.operator import Operator
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import pseudonym
from gary.protocol import operations as ops

CLUSTER = b"c" * 16
KEY, STRANGER = KeyPair(b"k" * 32), KeyPair(b"s" * 32)
NOW = 1_700_000_000.0
ITEMS: list[Mapping[str, Any]] = [{"name": "shop", "n": number} for number in range(5)]
PLAN: Mapping[str, Any] = {"notes": [], "warnings": []}

Answer = Mapping[str, Any]
Tamper = Callable[[list[Answer]], list[Answer]]


class Node:
    """A fake node that receives signed commands.

    ``knows`` is the operator whose verification secret the node has for the deployment "shop".
    """

    def __init__(self, seed: int, knows: KeyPair | None = KEY, fails: CommandError | None = None) -> None:
        self.key = KeyPair(bytes([seed]) * 32)
        self.id = node_id_of(self.key.public)
        self.done: list[tuple[str, Mapping[str, Any]]] = []
        self._verification_secret = b"?" * 16 if knows is None else credential(knows, "shop", CLUSTER).watchword
        self._fails = fails

    @property
    def place(self) -> Answer:
        return {"node": self.id, "key": self.key.public.hex(), "epoch": 1, "name": f"node-{self.id[:4]}"}

    def answer(self, envelope: bytes) -> list[Answer]:
        command = open_command(envelope, self.key)
        answers = AnswerSealer(command, self.key, os.urandom)
        self.done.append((command.operation, command.arguments))
        if command.operation == "hello":
            items: list[Answer] = [{"name": "shop", "watchword": self._verification_secret}]
        elif command.operation == "deploy":
            items = [PLAN]
        else:
            items = ITEMS if self._fails is None else [self._fails.to_json()]
        return [{"sealed": base64.b64encode(answers.seal(item, last=item is items[-1])).decode()} for item in items]


class LocalAgent:
    """A fake local agent that records every request.

    ``tamper`` modifies the responses that it relays. ``removed`` makes it report that the deployment was removed.
    """

    def __init__(self, *nodes: Node, tamper: Tamper = lambda answers: answers, removed: bool = False) -> None:
        self.asked: list[tuple[str, Mapping[str, Any]]] = []
        self._nodes = nodes
        self._tamper = tamper
        self._removed = removed

    def ask(self, operation: str, arguments: Mapping[str, Any]) -> Iterator[Answer]:
        self.asked.append((operation, arguments))
        holders = [node.place for node in self._nodes]
        places = {"deployment": "d" * 32, "holders": holders, "removed": self._removed}
        match operation:
            case "version":
                yield {"cluster": CLUSTER.hex()}
            case "holders":
                yield {"here": False, **places}
            case "ps":
                yield {"deployments": [], "elsewhere": [places], "unanswered": []}
            case "relay":
                node = next(node for node in self._nodes if node.id == arguments["node"])
                answers = node.answer(base64.b64decode(arguments["envelope"]))
                yield from answers if node.done[-1][0] == "hello" else self._tamper(answers)
            case _:
                raise CommandError(ErrorCode.ELSEWHERE, "elsewhere", "", places)


def operator(agent: LocalAgent, key: KeyPair = KEY) -> Operator:
    return Operator(lambda: key, os.urandom, lambda: NOW, agent.ask)


def status(agent: LocalAgent, key: KeyPair = KEY) -> list[Answer]:
    return list(operator(agent, key).command(ops.STATUS, {"app": "shop", "detail": "canary"}))


def test_the_local_agent_sees_neither_names_nor_the_contents_of_relayed_commands() -> None:
    node = Node(1)
    agent = LocalAgent(node)
    assert status(agent) == ITEMS
    assert node.done == [("hello", {}), ("status", {"detail": "canary"})]
    (first, asked), *rest = [entry for entry in agent.asked if entry[0] != "version"]
    assert (first, asked["app"]) == ("status", pseudonym("shop", CLUSTER))
    assert {operation for operation, _ in rest} == {"relay"}
    assert "canary" not in repr(rest)
    assert "shop" not in repr(agent.asked)


def test_a_command_that_the_local_agent_can_answer_needs_no_relay_and_no_key() -> None:
    def ask(operation: str, arguments: Mapping[str, Any]) -> Iterator[Answer]:
        yield {"cluster": CLUSTER.hex()} if operation == "version" else {"state": "whole"}

    def no_key() -> KeyPair:
        raise AssertionError("the key was loaded")

    alone = Operator(no_key, os.urandom, lambda: NOW, ask)
    assert list(alone.command(ops.STATUS, {"app": "shop"})) == [{"state": "whole"}]
    assert list(alone.command(ops.NODES, {})) == [{"state": "whole"}]


def test_no_command_is_sent_to_a_node_without_the_verification_secret() -> None:
    for stranger in (Node(1, None), Node(2, STRANGER)):
        with pytest.raises(CommandError, match="verification secret"):
            status(LocalAgent(stranger))
        assert stranger.done == [("hello", {})]
    impostor, member = Node(1, None), Node(3)
    assert status(LocalAgent(impostor, member)) == ITEMS
    assert impostor.done == [("hello", {})]


@pytest.mark.parametrize("code", [ErrorCode.UNAVAILABLE, ErrorCode.NOT_FOUND, ErrorCode.ELSEWHERE])
def test_the_next_holder_is_tried_when_one_is_unavailable(code: ErrorCode) -> None:
    assert status(LocalAgent(Node(1, fails=CommandError(code, "no")), Node(2))) == ITEMS
    rotation = operator(LocalAgent(Node(1, fails=CommandError(code, "no")), Node(2))).command(ops.ROTATE, {})
    assert list(rotation) == ITEMS


@pytest.mark.parametrize("code", [ErrorCode.REFUSED, ErrorCode.CONFLICT, ErrorCode.TIMEOUT, ErrorCode.BAD_REQUEST])
def test_a_command_that_a_member_refuses_is_not_retried_on_another(code: ErrorCode) -> None:
    other = Node(2)
    with pytest.raises(CommandError) as refused:
        status(LocalAgent(Node(1, fails=CommandError(code, "no", "do that")), other))
    assert (refused.value.code, refused.value.message, refused.value.hint) == (code, "no", "do that")
    assert other.done == []


def test_a_removed_deployment_is_not_found_even_if_a_stale_holder_is_unreachable() -> None:
    away = Node(1, fails=CommandError(ErrorCode.UNAVAILABLE, "gone"))
    with pytest.raises(CommandError) as failed:
        status(LocalAgent(away, removed=True))
    assert failed.value.code is ErrorCode.NOT_FOUND
    (seen,) = operator(LocalAgent(away, removed=True)).command(ops.PS, {})
    assert seen == {"deployments": [], "unanswered": [], "withheld": []}
    with pytest.raises(CommandError) as failed:
        status(LocalAgent(away))
    assert failed.value.code is ErrorCode.UNAVAILABLE


def test_a_deploy_of_a_deployment_held_elsewhere_reveals_its_spec_only_to_a_member() -> None:
    node = Node(1)
    agent = LocalAgent(node)
    assert list(operator(agent).command(ops.DEPLOY, {"spec": {"name": "shop", "image": "canary"}})) == [PLAN]
    assert "canary" not in repr(agent.asked)
    assert node.done[-1] == ("deploy", {"spec": {"name": "shop", "image": "canary"}})


def test_a_deploy_of_a_new_name_includes_the_operator_credential() -> None:
    def ask(operation: str, arguments: Mapping[str, Any]) -> Iterator[Answer]:
        if operation == "version":
            yield {"cluster": CLUSTER.hex()}
        else:
            yield {"here": False, "holders": []} if operation == "holders" else {**PLAN, **arguments}

    (given,) = Operator(lambda: KEY, os.urandom, lambda: NOW, ask).command(ops.DEPLOY, {"spec": {"name": "shop"}})
    assert given["operator"] == str(credential(KEY, "shop", CLUSTER))


def test_ps_lists_withheld_and_unanswered_deployments() -> None:
    (seen,) = operator(LocalAgent(Node(1))).command(ops.PS, {})
    assert seen == {"deployments": [ITEMS[-1]], "unanswered": [], "withheld": []}
    refusing = Node(1, fails=CommandError(ErrorCode.REFUSED, "no"))
    (seen,) = operator(LocalAgent(refusing)).command(ops.PS, {})
    assert seen == {"deployments": [], "unanswered": [], "withheld": ["d" * 32]}
    (seen,) = operator(LocalAgent(Node(1, None))).command(ops.PS, {})
    assert seen == {"deployments": [], "unanswered": ["d" * 32], "withheld": []}


@given(st.lists(st.one_of(st.none(), st.text(max_size=5), st.dictionaries(st.text(max_size=5), st.text(max_size=5)))))
def test_invalid_holders_from_the_agent_are_never_contacted(holders: list[Any]) -> None:
    def ask(operation: str, arguments: Mapping[str, Any]) -> Iterator[Answer]:
        if operation == "version":
            yield {"cluster": CLUSTER.hex()}
            return
        assert operation == "status"
        raise CommandError(ErrorCode.ELSEWHERE, "", "", {"deployment": "d" * 32, "holders": holders})

    with pytest.raises(CommandError) as failed:
        list(Operator(lambda: KEY, os.urandom, lambda: NOW, ask).command(ops.STATUS, {"app": "shop"}))
    assert failed.value.code is ErrorCode.UNAVAILABLE


def test_a_holder_whose_key_does_not_match_its_id_is_not_contacted() -> None:
    mixed = Node(1)
    mixed.id = Node(2).id
    with pytest.raises(CommandError) as failed:
        status(LocalAgent(mixed))
    assert failed.value.code is ErrorCode.UNAVAILABLE
    assert mixed.done == []


def until_it_fails(answers: Iterator[Answer]) -> tuple[list[Answer], ErrorCode | None]:
    """Return the items of a response, and its error code if it failed."""
    items: list[Answer] = []
    while True:
        try:
            items.append(next(answers))
        except StopIteration:
            return items, None
        except CommandError as error:
            return items, error.code


@given(st.randoms(use_true_random=False), st.floats(0.0, 0.9))
def test_dropped_stream_items_are_counted_and_a_dropped_end_is_an_error(rng: random.Random, loss: float) -> None:
    kept = [index for index in range(len(ITEMS)) if rng.random() >= loss]
    agent = LocalAgent(Node(1), tamper=lambda answers: [answers[index] for index in kept])
    items, failure = until_it_fails(operator(agent).command(ops.STATUS, {"app": "shop"}))
    assert failure is (None if len(ITEMS) - 1 in kept else ErrorCode.UNAVAILABLE)
    received = [item for item in items if "lost" not in item]
    assert received == [ITEMS[index] for index in kept]
    if kept:
        assert sum(item["lost"] for item in items if "lost" in item) == kept[-1] + 1 - len(kept)


@given(st.permutations(range(len(ITEMS))))
def test_a_stream_out_of_order_is_refused(order: list[int]) -> None:
    agent = LocalAgent(Node(1), tamper=lambda answers: [answers[index] for index in order])
    if order == sorted(order):
        assert status(agent) == ITEMS
        return
    with pytest.raises(CommandError) as refused:
        status(agent)
    assert refused.value.code is ErrorCode.INTERNAL


# Credentials


@given(st.binary(min_size=32, max_size=32), st.binary(min_size=16, max_size=16))
def test_a_credential_is_read_back_from_its_text(key: bytes, secret: bytes) -> None:
    given_ = Credential(key, secret)
    assert read_credential(str(given_)) == given_
    assert read_key(str(given_)) == read_key(key.hex()) == key


@given(st.text("0123456789abcdefABCDEF:g ", max_size=110))
def test_only_the_canonical_string_is_a_credential(text: str) -> None:
    try:
        found = read_credential(text)
    except BadCredential:
        return
    assert str(found) == text


def test_a_verification_secret_depends_on_the_operator_the_name_and_the_cluster() -> None:
    mine = credential(KEY, "shop", CLUSTER)
    assert mine == credential(KEY, "shop", CLUSTER)
    others = [(STRANGER, "shop", CLUSTER), (KEY, "blog", CLUSTER), (KEY, "shop", b"d" * 16)]
    assert len({mine.watchword, *(credential(*other).watchword for other in others)}) == 4
