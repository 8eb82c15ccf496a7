"""Tests of requests between nodes over a network that loses, duplicates and reorders, and of malformed responses."""

from __future__ import annotations

import heapq
import itertools
import random
from collections.abc import Callable, Mapping
from typing import Any

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from gary.core.messaging.messages import Cancel, MalformedMessage, More, Request, Response
from gary.core.messaging.rpc import (
    ANSWERS_REMEMBERED_MAX,
    OPEN_MAX,
    RemoteResponder,
    Requests,
    RequestServer,
    arguments_of,
)
from gary.model.errors import CommandError, ErrorCode, error_in
from gary.model.identity import NodeId
from tests.gary.facts import A, B


class Timers:
    """A queue of timers in virtual time. ``now`` is the current time."""

    def __init__(self) -> None:
        self.now = 0.0
        self._due: list[tuple[float, int, Callable[[float], None]]] = []
        self._numbers = itertools.count()

    def after(self, delay_s: float, due: Callable[[float], None]) -> None:
        assert delay_s > 0
        heapq.heappush(self._due, (self.now + delay_s, next(self._numbers), due))

    def next(self) -> bool:
        """Run the next timer. Return False if there is none."""
        if not self._due:
            return False
        self.now, _, due = heapq.heappop(self._due)
        due(self.now)
        return True

    def run_all(self) -> int:
        """Run all timers and return how many ran."""
        return sum(iter(self.next, False))


class Requester:
    """The requesting side. It records the messages that it sends and the items and errors that it receives."""

    def __init__(self, round_trip_s: float = 0.0) -> None:
        self.timers = Timers()
        self.sent: list[tuple[NodeId, Request | Cancel | More]] = []
        self.items: list[tuple[Mapping[str, Any], bool]] = []
        self.errors: list[ErrorCode] = []
        numbers = itertools.count(1)
        self.requests = Requests(
            lambda node, message: self.sent.append((node, message)),
            lambda: next(numbers),
            self.timers.after,
            lambda node: round_trip_s,
        )

    def ask(self, node: NodeId = B, *, timeout_s: float = 10.0) -> int:
        return self.requests.ask(
            node,
            "status",
            {"app": "shop"},
            self.timers.now,
            timeout_s=timeout_s,
            heard=lambda item, last: self.items.append((item, last)),
            failed=lambda error: self.errors.append(error.code),
        )


def response(id: int, item: object, sequence: int = 0, *, last: bool = True) -> Response:
    return Response(id, sequence, last, msgpack.packb(item))


def test_a_response_is_delivered_once_and_finishes_the_request() -> None:
    requester = Requester()
    id = requester.ask()
    for _ in range(3):
        requester.requests.response(B, response(id, {"x": 1}))
    assert requester.items == [({"x": 1}, True)]
    requester.timers.run_all()
    assert len(requester.sent) == 1
    assert requester.errors == []


def test_a_request_over_a_slow_path_has_time_for_a_dial() -> None:
    requester = Requester(round_trip_s=0.5)
    requester.ask(timeout_s=1.0)
    requester.timers.run_all()
    assert (requester.timers.now, requester.errors) == (4.0, [ErrorCode.TIMEOUT])


def test_a_response_from_another_node_is_ignored() -> None:
    requester = Requester()
    requester.requests.response(A, response(requester.ask(B), {"x": 1}))
    assert requester.items == []


def test_a_request_is_resent_every_second_until_it_times_out() -> None:
    requester = Requester()
    requester.ask(timeout_s=3.5)
    assert requester.timers.run_all() == 4
    assert requester.timers.now == 3.5
    assert len(requester.sent) == 4
    assert len({message.id for _, message in requester.sent}) == 1
    assert requester.errors == [ErrorCode.TIMEOUT]


def test_a_node_going_down_fails_only_the_requests_sent_to_it() -> None:
    requester = Requester()
    requester.ask(A)
    other = requester.ask(B)
    requester.requests.gone(A, "a")
    assert requester.errors == [ErrorCode.UNAVAILABLE]
    requester.requests.response(B, response(other, {}))
    assert requester.items == [({}, True)]


def test_a_cancelled_request_sends_one_cancel_and_ignores_later_responses() -> None:
    requester = Requester()
    id = requester.ask()
    requester.requests.cancel(id)
    requester.requests.cancel(id)
    requester.requests.response(B, response(id, {}))
    requester.timers.run_all()
    assert [message for _, message in requester.sent[1:]] == [Cancel(id)]
    assert (requester.items, requester.errors) == ([], [])


@pytest.mark.parametrize("how", ["time", "death"])
def test_one_failure_may_cancel_the_other_requests(how: str) -> None:
    sent: list[Request | Cancel | More] = []
    numbers = itertools.count(1)
    timers = Timers()
    requests = Requests(lambda node, message: sent.append(message), lambda: next(numbers), timers.after)
    failures: list[ErrorCode] = []

    def failing(error: CommandError) -> None:
        failures.append(error.code)
        for id in ids:
            requests.cancel(id)

    def ask() -> int:
        return requests.ask(B, "report", {}, 0.0, timeout_s=1.0, heard=lambda item, last: None, failed=failing)

    ids = [ask() for _ in range(3)]
    if how == "time":
        timers.run_all()
    else:
        requests.gone(B, "b")
    assert len(failures) == 1


def test_too_many_open_requests_are_refused_with_a_hint() -> None:
    requester = Requester()
    for _ in range(OPEN_MAX):
        requester.ask()
    with pytest.raises(CommandError) as refused:
        requester.ask()
    assert refused.value.code is ErrorCode.UNAVAILABLE
    assert refused.value.hint


@given(st.permutations(range(6)), st.sets(st.integers(0, 4)), st.lists(st.integers(0, 5), max_size=4))
def test_stream_items_arrive_in_order_and_every_gap_is_reported(
    order: list[int], lost: set[int], repeated: list[int]
) -> None:
    requester = Requester()
    id = requester.ask()
    arriving = [number for number in [*order, *repeated] if number not in lost]
    for number in arriving:
        requester.requests.response(B, response(id, {"n": number}, number, last=number == 5))
    position = 0
    for item, last in requester.items:
        if "lost" in item:
            assert item["lost"] > 0
            position += item["lost"]
        else:
            assert item["n"] == position
            position += 1
            assert last is (item["n"] == 5)
    assert position == 6


def test_an_error_response_fails_the_request() -> None:
    requester = Requester()
    requester.requests.response(
        B, response(requester.ask(), {"error": {"code": "not_found", "message": "m", "hint": "h"}})
    )
    assert requester.errors == [ErrorCode.NOT_FOUND]


anything = st.recursive(
    st.one_of(st.none(), st.booleans(), st.integers(-5, 5), st.text(max_size=4), st.binary(max_size=4)),
    lambda inner: st.one_of(st.lists(inner, max_size=3), st.dictionaries(st.text(max_size=4), inner, max_size=3)),
    max_leaves=6,
)
UNHASHABLE_KEY = b"\x81\x90\x01"
bodies = st.one_of(
    st.binary(max_size=30), anything.map(lambda value: bytes(msgpack.packb(value))), st.just(UNHASHABLE_KEY)
)


@given(bodies)
def test_any_bytes_are_a_response_or_malformed_without_effect(body: bytes) -> None:
    requester = Requester()
    id = requester.ask()
    try:
        requester.requests.response(B, Response(id, 0, True, body))
    except MalformedMessage:
        requester.requests.response(B, response(id, {"right": True}))
        assert requester.items == [({"right": True}, True)]
    else:
        assert len(requester.items) + len(requester.errors) == 1


@given(bodies)
def test_any_bytes_are_arguments_or_malformed(body: bytes) -> None:
    try:
        arguments = arguments_of(Request(1, "status", body))
    except MalformedMessage:
        return
    assert all(isinstance(key, str) for key in arguments)


@pytest.mark.parametrize("body", [UNHASHABLE_KEY, b"", b"\xc1", b"\x91" * 2000, b"\x81\x01\x01"], ids=repr)
def test_bytes_that_break_decoders_are_malformed(body: bytes) -> None:
    with pytest.raises(MalformedMessage):
        arguments_of(Request(1, "status", body))


@given(st.one_of(anything, st.fixed_dictionaries({"code": anything, "message": anything, "hint": anything})))
def test_any_error_of_another_node_can_be_shown(value: object) -> None:
    error = error_in({"error": value})
    assert error is not None
    assert error.code in set(ErrorCode)
    assert error.to_json()


@given(st.sampled_from(list(ErrorCode)), st.text(max_size=10))
def test_an_error_crosses_the_network_unchanged(code: ErrorCode, text: str) -> None:
    error = error_in(CommandError(code, text, text).to_json())
    assert error is not None
    assert (error.code, error.message, error.hint) == (code, text, text)


# The responding side


def test_a_duplicate_request_runs_once_and_gets_the_same_response() -> None:
    serving, sent = RequestServer(), list[Response]()
    request = Request(7, "scale", b"\x80")
    responder = serving.accept(A, request, sent.append)
    assert responder is not None
    assert serving.accept(A, request, sent.append) is None
    assert sent == []
    responder.end({"done": True})
    assert serving.accept(A, request, sent.append) is None
    assert sent == [response(7, {"done": True})] * 2
    assert serving.accept(B, request, sent.append) is not None


def test_nothing_is_sent_after_the_last_item_or_a_cancel() -> None:
    sent: list[Response] = []
    responder = RemoteResponder(sent.append, 1)
    responder.item({"n": 0})
    responder.end({"n": 1})
    responder.item({"n": 2})
    responder.fail(CommandError(ErrorCode.INTERNAL, "late"))
    assert [(r.sequence, r.last) for r in sent] == [(0, False), (1, True)]
    serving = RequestServer()
    cancelled = serving.accept(A, Request(2, "logs", b"\x80"), sent.append)
    assert cancelled is not None
    assert serving.cancel(A, 2) is cancelled
    assert serving.cancel(B, 2) is None
    cancelled.item({"n": 0})
    assert len(sent) == 2


def test_the_response_cache_is_bounded_and_evicts_finished_responses_before_open_streams() -> None:
    serving, sent = RequestServer(), list[Response]()
    stream = serving.accept(A, Request(0, "logs", b"\x80"), sent.append)
    assert stream is not None
    for id in range(1, 3 * ANSWERS_REMEMBERED_MAX):
        responder = serving.accept(A, Request(id, "status", b"\x80"), sent.append)
        assert responder is not None
        responder.end({})
    assert len(serving) <= ANSWERS_REMEMBERED_MAX
    assert not stream.is_cancelled
    for id in range(10_000, 10_000 + 2 * ANSWERS_REMEMBERED_MAX):
        assert serving.accept(A, Request(id, "logs", b"\x80"), sent.append) is not None
    assert len(serving) <= ANSWERS_REMEMBERED_MAX
    assert stream.is_cancelled


def test_a_flooding_node_evicts_only_its_own_cached_responses() -> None:
    serving, sent = RequestServer(), list[Response]()
    stream = serving.accept(A, Request(0, "logs", b"\x80"), sent.append)
    answered = serving.accept(A, Request(1, "status", b"\x80"), sent.append)
    assert stream is not None
    assert answered is not None
    answered.end({})
    for id in range(4 * ANSWERS_REMEMBERED_MAX):
        assert serving.accept(B, Request(id, "logs", b"\x80"), sent.append) is not None
    assert not stream.is_cancelled
    assert serving.accept(A, Request(1, "status", b"\x80"), sent.append) is None
    assert len(sent) == 2


@given(st.randoms(use_true_random=False), st.floats(0.0, 0.6), st.integers(1, 4))
def test_over_any_network_a_request_runs_at_most_once_and_finishes(
    rng: random.Random, loss: float, answers: int
) -> None:
    """A lost last item of a stream is not resent, so only single-item responses are sure to arrive."""
    requester, serving, acted = Requester(), RequestServer(), list[int]()
    back: list[Response] = []
    id = requester.ask(timeout_s=20.0)
    while not requester.items and not requester.errors:
        travelling = [message for _, message in requester.sent if rng.random() >= loss]
        requester.sent.clear()
        travelling += rng.sample(travelling, rng.randint(0, len(travelling)))
        for message in travelling:
            assert isinstance(message, Request)
            responder = serving.accept(A, message, back.append)
            if responder is not None:
                acted.append(message.id)
                responder.end({"answers": answers})
        arriving = [answer for answer in back if rng.random() >= loss]
        back.clear()
        rng.shuffle(arriving)
        for answer in arriving:
            requester.requests.response(B, answer)
        requester.timers.next()
    assert acted in ([], [id])
    assert len(requester.items) + len(requester.errors) == 1
    assert requester.errors in ([], [ErrorCode.TIMEOUT])
    if not loss:
        assert requester.items == [({"answers": answers}, True)]
