"""Tests of the API's limits on slow clients, oversized requests, stalled readers and requests from web pages.

Each test connects to the real API with a raw socket. Timeout tests wait for the connection to close instead of
sleeping.
"""

from __future__ import annotations

import contextlib
import json
import socket
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

import pytest

from gary.api.connections import HEADERS_MAX, LINE_SIZE_BYTES_MAX, Limits
from gary.api.server import BODY_SIZE_BYTES_MAX, METRICS_CONNECTIONS_MAX
from tests.gary.agent_double import AgentDouble, PreparedCommands
from tests.gary.api.raw_client import WAIT_S, RawClient

DEFAULT_LIMITS = Limits()
SHORT_TIMEOUTS = Limits(head_s=0.5, close_timeout_s=0.2)
GET = b"GET /v1/version HTTP/1.1\r\nHost: gary\r\n\r\n"
FOLLOW = b"GET /v1/events?follow=1 HTTP/1.1\r\nHost: gary\r\n\r\n"


@pytest.fixture
def serve(tmp_path: Path) -> Iterator[Callable[..., AgentDouble]]:
    """A factory for agents that respond to ``version`` and have the given limits."""
    with contextlib.ExitStack() as running:

        def start(limits: Limits, metrics_bind: str = "", **prepared: Any) -> AgentDouble:
            commands = PreparedCommands(**{"answers": {"version": {"version": "1"}}, **prepared})
            return running.enter_context(AgentDouble(tmp_path / "s", commands, metrics_bind, limits))

        yield start


@pytest.fixture
def client() -> Iterator[Callable[[AgentDouble], RawClient]]:
    with contextlib.ExitStack() as running:
        yield lambda agent: running.enter_context(contextlib.closing(RawClient(agent.socket_path)))


def _until(condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + WAIT_S
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.005)


def _status_and_message(status: int, answer: Any) -> tuple[int, str]:
    return status, answer["error"]["message"]


Serve = Callable[..., AgentDouble]
Client = Callable[[AgentDouble], RawClient]


@pytest.mark.parametrize("sent", [b"", b"GET /v1/ver", GET[:-2]], ids=["nothing", "half a line", "all but the end"])
def test_incomplete_request_headers_time_out_with_a_reason(serve: Serve, client: Client, sent: bytes) -> None:
    agent = serve(SHORT_TIMEOUTS)
    slow = client(agent).send(sent)
    assert client(agent).send(GET).answer() == (200, {"version": "1"})
    assert _status_and_message(*slow.answer()) == (408, "timed out after 0.5 s waiting for the HTTP request headers")
    assert agent.api.counters()["requests_late"] == 1


def test_headers_sent_byte_by_byte_do_not_extend_the_timeout(serve: Serve, client: Client) -> None:
    agent = serve(SHORT_TIMEOUTS)
    slow = client(agent)
    endless = GET[:-4] + b"\r\nX: " + b"x" * 1000
    sent = next(count for count, byte in enumerate(endless) if slow.send(bytes([byte])).is_answered(0.02))
    assert sent < 100
    assert slow.answer()[0] == 408


def test_an_incomplete_body_times_out(serve: Serve, client: Client) -> None:
    agent = serve(Limits(body_s=0.2, close_timeout_s=0.2))
    head = b"POST /v1/leave HTTP/1.1\r\nHost: gary\r\nContent-Length: 100\r\n\r\n"
    slow = client(agent).send(head, b"{")
    assert client(agent).send(GET).answer()[0] == 200
    assert _status_and_message(*slow.answer()) == (408, "timed out after 0.2 s waiting for the request body")
    assert agent.commands.asked == [("version", {})]


def test_a_response_that_the_client_does_not_read_times_out(serve: Serve, client: Client) -> None:
    agent = serve(Limits(reader_s=0.2), answers={"nodes": {"nodes": "x" * 4_000_000}, "version": {"version": "1"}})
    stalled = client(agent).send(b"GET /v1/nodes HTTP/1.1\r\nHost: gary\r\n\r\n")
    _until(lambda: agent.api.counters().get("readers_too_slow", 0) == 1)
    assert client(agent).send(GET).answer()[0] == 200
    assert len(stalled.receive_all()) < 1_000_000


class _CountingStream(Sequence[dict[str, str]]):
    """A long stream that counts how many of its items were read."""

    def __init__(self, length: int) -> None:
        self._length = length
        self.drawn = 0

    def __len__(self) -> int:
        return self._length

    def __getitem__(self, index: Any) -> Any:
        if index >= self._length:
            raise IndexError
        self.drawn = index + 1
        return {"line": "x" * 10_000}


def test_an_unread_stream_is_closed_with_a_timeout_error_as_its_last_line(serve: Serve, client: Client) -> None:
    items = _CountingStream(100_000)
    agent = serve(Limits(reader_s=0.2), answers={"events": items})
    reader = client(agent).send(FOLLOW)
    _until(lambda: agent.commands.closed == ["events"])
    assert items.drawn < 100, "unread items must not be generated"
    response = reader.receive_all()
    assert response.endswith(b"\r\n0\r\n\r\n"), "the response must end with the final chunk"
    last = response.removesuffix(b"\r\n0\r\n\r\n").splitlines()[-1]
    error = json.loads(last)["error"]
    assert (error["code"], "did not read the pending output within 0.2 s" in error["message"]) == ("timeout", True)
    _until(lambda: agent.api.counters()["streams_open"] == 0)


def test_a_long_stream_is_delivered_completely_while_the_client_reads(serve: Serve, client: Client) -> None:
    agent = serve(Limits(reader_s=5.0), answers={"events": _CountingStream(300)})
    reader = client(agent).send(FOLLOW)
    assert reader.is_answered(WAIT_S)
    assert reader.receive_all().count(b'"line"') == 300


def test_a_connection_over_the_limit_is_refused_until_another_closes(serve: Serve, client: Client) -> None:
    agent = serve(Limits(connections_max=3))
    idle = [client(agent) for _ in range(3)]
    assert _status_and_message(*client(agent).send(GET).answer()) == (
        503,
        "the agent's API is at its limit of 3 connections",
    )
    idle[0].close()
    _until(lambda: client(agent).send(GET).answer()[0] == 200)
    assert agent.api.counters()["connections_refused"] >= 1


def test_idle_connections_time_out_and_free_their_places(serve: Serve, client: Client) -> None:
    agent = serve(Limits(head_s=0.5, close_timeout_s=0.2, connections_max=20))
    connections = [client(agent) for _ in range(200)]
    for connection in connections:
        connection.receive_all()
    assert client(agent).send(GET).answer() == (200, {"version": "1"})


def test_a_connection_carries_one_request(serve: Serve, client: Client) -> None:
    agent = serve(DEFAULT_LIMITS)
    leave = b"POST /v1/join HTTP/1.1\r\nHost: gary\r\nContent-Length: 25\r\n\r\n" + b'{"peer": "10.0.0.1:7946"}'
    response = client(agent).send(GET + leave * 5000).receive_all()
    assert response.count(b"HTTP/1.1") == 1
    assert b"Connection: close" in response
    assert agent.commands.asked == [("version", {})]


@pytest.mark.parametrize("separately", [False, True])
def test_pipelined_requests_do_not_hide_that_the_client_disconnected(
    serve: Serve, client: Client, separately: bool
) -> None:
    agent = serve(DEFAULT_LIMITS, answers={"events": [{"n": 1}]}, endless=frozenset({"events"}))
    flooding = client(agent)
    if separately:
        flooding.send(FOLLOW)
        assert flooding.is_answered(WAIT_S)
        flooding.send(*[GET * 1000] * 20)
    else:
        flooding.send(FOLLOW + GET * 1000)
        assert flooding.is_answered(WAIT_S)
    flooding.close()
    _until(lambda: agent.commands.closed == ["events"])


def _post(*headers: bytes, body: bytes = b"{}") -> bytes:
    return b"\r\n".join((b"POST /v1/leave HTTP/1.1", b"Host: gary", *headers, b"", body))


def _get(*headers: bytes, target: bytes = b"/v1/version") -> bytes:
    return b"\r\n".join((b"GET %b HTTP/1.1" % target, *headers, b"", b""))


@pytest.mark.parametrize(
    ("request_", "status"),
    [
        (_get(b"Host: gary", target=b"/" + b"a" * LINE_SIZE_BYTES_MAX), 431),
        (_get(b"Host: gary", b"X: " + b"a" * (LINE_SIZE_BYTES_MAX + 1)), 431),
        (_get(b"Host: gary", b"X" * LINE_SIZE_BYTES_MAX + b": a"), 431),
        (_get(b"Host: gary", *[b"X: a"] * (HEADERS_MAX + 1)), 431),
        (b"GET /" + b"a" * 1_000_000, 431),
        (_post(b"Content-Length: %d" % (BODY_SIZE_BYTES_MAX + 1), body=b" " * (BODY_SIZE_BYTES_MAX + 1)), 413),
    ],
    ids=lambda value: ascii(value[:70]) if isinstance(value, bytes) else str(value),
)
def test_an_oversized_request_is_rejected(serve: Serve, client: Client, request_: bytes, status: int) -> None:
    agent = serve(Limits(close_timeout_s=0.2))
    found, answer = client(agent).send(request_).answer()
    assert (found, answer["error"]["code"]) == (status, "bad_request")
    assert agent.commands.asked == []


def test_a_rejected_request_gets_a_reason_and_is_counted(serve: Serve, client: Client) -> None:
    agent = serve(DEFAULT_LIMITS)
    foreign = client(agent).send(_get(b"Host: gary", b"Origin: http://evil.example")).answer()
    assert _status_and_message(*foreign) == (
        403,
        "requests from web pages are not allowed: the request has an Origin header",
    )
    assert foreign[1]["error"]["hint"] == "use the gary CLI or curl, with the host name localhost"
    assert client(agent).send(b"\0").answer()[0] == 400
    counted = agent.api.counters()
    assert (counted["requests_foreign"], counted["requests_malformed"]) == (1, 1)
    assert agent.commands.asked == []


@pytest.fixture
def metrics(serve: Serve) -> Iterator[Callable[..., tuple[AgentDouble, Callable[[], RawClient]]]]:
    """A factory that returns an agent serving metrics over TCP, and a function that connects to that port."""
    with contextlib.ExitStack() as running:

        def start(limits: Limits) -> tuple[AgentDouble, Callable[[], RawClient]]:
            with socket.create_server(("127.0.0.1", 0)) as free:
                address = free.getsockname()
            agent = serve(limits, f"{address[0]}:{address[1]}")
            return agent, lambda: running.enter_context(contextlib.closing(RawClient(address)))

        yield start


def test_the_tcp_port_serves_only_metrics(
    metrics: Callable[..., tuple[AgentDouble, Callable[[], RawClient]]],
) -> None:
    agent, client = metrics(DEFAULT_LIMITS)
    scraped = client().send(_get(b"Host: rack1-a:9464", target=b"/metrics")).receive_all()
    assert scraped.startswith(b"HTTP/1.1 200")
    assert scraped.endswith(b"gary_test_metric 1\n")
    for target in (b"/v1/version", b"/v1/deployments", b"/", b"/metrics/"):
        assert client().send(_get(b"Host: rack1-a:9464", target=target)).answer()[0] == 404
    assert client().send(_post(b"Content-Length: 2")).answer()[0] == 404
    assert client().send(_get(b"Host: a", b"Origin: http://a", target=b"/metrics")).answer()[0] == 403
    assert agent.commands.asked == []


def test_a_full_tcp_port_does_not_block_the_unix_socket(
    metrics: Callable[..., tuple[AgentDouble, Callable[[], RawClient]]], client: Client
) -> None:
    agent, scraper = metrics(DEFAULT_LIMITS)
    connections = [scraper() for _ in range(METRICS_CONNECTIONS_MAX)]
    assert scraper().answer()[0] == 503
    assert client(agent).send(GET).answer()[0] == 200
    for connection in connections:
        connection.close()
    _until(lambda: scraper().send(_get(b"Host: a", target=b"/metrics")).receive_all().startswith(b"HTTP/1.1 200"))
