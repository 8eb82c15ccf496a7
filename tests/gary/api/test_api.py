"""Tests of the HTTP API on a real Unix socket, with prepared command responses."""

from __future__ import annotations

import http.client
import json
import socket
import time
import tracemalloc
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from gary.api.metric_registry import Metrics
from gary.api.server import BODY_SIZE_BYTES_MAX, STATUS, STREAMS_MAX
from gary.model.errors import CommandError, ErrorCode, SocketUnusable
from tests.examples import examples
from tests.gary.agent_double import AgentDouble, PreparedCommands

LOG_DEFAULTS = {"previous": False, "since": None, "until": None, "timestamps": False}


class _Connection(http.client.HTTPConnection):
    def __init__(self, path: Path) -> None:
        super().__init__("localhost", timeout=10)
        self._path = path

    def connect(self) -> None:
        self.sock = socket.socket(socket.AF_UNIX)
        self.sock.settimeout(10)
        self.sock.connect(str(self._path))


@pytest.fixture(scope="module")
def agent(tmp_path_factory: pytest.TempPathFactory) -> Iterator[AgentDouble]:
    with AgentDouble(tmp_path_factory.mktemp("agent") / "agent.sock", PreparedCommands()) as agent:
        yield agent


@pytest.fixture
def commands(agent: AgentDouble) -> PreparedCommands:
    agent.commands.answers = {}
    agent.commands.endless = frozenset()
    agent.commands.asked.clear()
    agent.commands.closed.clear()
    return agent.commands


def _request(agent: AgentDouble, method: str, path: str, body: bytes | None = None) -> tuple[int, bytes]:
    connection = _Connection(agent.socket_path)
    try:
        connection.request(method, path, body)
        response = connection.getresponse()
        return response.status, response.read()
    finally:
        connection.close()


def _request_json(agent: AgentDouble, method: str, path: str, body: object = None) -> tuple[int, Any]:
    status, answer = _request(agent, method, path, None if body is None else json.dumps(body).encode())
    return status, json.loads(answer)


@pytest.mark.parametrize(
    ("method", "path", "body", "op", "args"),
    [
        ("GET", "/v1/version", None, "version", {}),
        ("GET", "/v1/nodes", None, "nodes", {}),
        ("GET", "/v1/deployments", None, "ps", {}),
        (
            "POST",
            "/v1/deployments",
            {"spec": {"name": "a"}, "dry_run": True},
            "deploy",
            {
                "spec": {"name": "a"},
                "dry_run": True,
                "replace": False,
                "operator": None,
                "take_over": False,
                "services": None,
                "use_data": None,
                "new_data": False,
                "secrets": None,
                "under_compose": False,
                **dict.fromkeys(("user", "message", "commit")),
                "has_changes": False,
                "must_fit": False,
            },
        ),
        ("GET", "/v1/deployments/a%20b", None, "status", {"app": "a b", "brief": False}),
        ("GET", "/v1/%64eployments/a%2fb%252F", None, "status", {"app": "a/b%2F", "brief": False}),
        (
            "POST",
            "/v1/deployments/a/restart",
            {"service": "web"},
            "restart",
            {"app": "a", "service": "web", "recreate": False, "new_data": False},
        ),
        ("DELETE", "/v1/deployments/app", None, "remove", {"app": "app"}),
        ("GET", "/v1/deployments/app/promises", None, "promises", {"app": "app"}),
        ("GET", "/v1/deployments/app/endpoints", None, "endpoints", {"app": "app"}),
        (
            "POST",
            "/v1/deployments/app/scale",
            {"services": {"web": 3}},
            "scale",
            {"app": "app", "services": {"web": 3}},
        ),
        (
            "POST",
            "/v1/deployments/app/release",
            {"slot": "web/1"},
            "release",
            {"app": "app", "slot": "web/1", "to": "", "empty": False},
        ),
        ("GET", "/v1/deployments/~0f/holders", None, "holders", {"app": "~0f"}),
        (
            "POST",
            "/v1/deployments/app/grant",
            {"operator": "k:w"},
            "grant",
            {"app": "app", "operator": "k:w", "revoke": False},
        ),
        (
            "POST",
            "/v1/join",
            {"peer": "10.0.0.1:7946"},
            "join",
            {"peer": "10.0.0.1:7946", "token": None, "work_alone": False},
        ),
        ("POST", "/v1/join", {"token": "gary1.abc"}, "join", {"peer": None, "token": "gary1.abc", "work_alone": False}),
        ("GET", "/v1/invitations", None, "invitations", {}),
        ("POST", "/v1/invitations", {"uses": 2}, "invite", {"uses": 2, "expires_s": 3600, "vouch": True}),
        ("DELETE", "/v1/invitations/3f9a", None, "revoke", {"invitation": "3f9a"}),
        ("GET", "/v1/nodes/node-b/expel", None, "plan_expulsion", {"node": "node-b"}),
        ("POST", "/v1/nodes/node-b/expel", None, "expel", {"node": "node-b"}),
        ("POST", "/v1/rotate", {"urgent": True}, "rotate", {"overlap_s": 604_800.0, "urgent": True}),
        ("POST", "/v1/operators", {"key": "ab" * 32}, "admit", {"key": "ab" * 32}),
    ],
)
def test_each_route_calls_its_operation_with_checked_arguments(
    agent: AgentDouble,
    commands: PreparedCommands,
    method: str,
    path: str,
    body: object,
    op: str,
    args: dict[str, object],
) -> None:
    commands.answers = {op: {"answer": op}}
    assert _request_json(agent, method, path, body) == (200, {"answer": op})
    assert commands.asked == [(op, args)]


@pytest.mark.parametrize(
    ("method", "path", "op", "args"),
    [
        (
            "GET",
            "/v1/deployments/app/logs?service=web&index=2&follow=1&tail=5",
            "logs",
            {"app": "app", "service": "web", "index": "2", "follow": True, "tail": 5, **LOG_DEFAULTS},
        ),
        (
            "GET",
            "/v1/deployments/app/logs",
            "logs",
            {"app": "app", "service": None, "index": None, "follow": False, "tail": None, **LOG_DEFAULTS},
        ),
        (
            "GET",
            "/v1/events?app=app",
            "events",
            {"app": "app", "follow": False, "since": None, "until": None, "tail": None},
        ),
        ("POST", "/v1/leave", "leave", {"timeout_s": 120.0, "abandon_data": False}),
    ],
)
def test_each_stream_has_one_json_object_per_line(
    agent: AgentDouble, commands: PreparedCommands, method: str, path: str, op: str, args: dict[str, object]
) -> None:
    commands.answers = {op: [{"n": 1}, {"n": 2}]}
    assert _request(agent, method, path) == (200, b'{"n": 1}\n{"n": 2}\n')
    assert commands.asked == [(op, args)]
    assert commands.closed == [op]


@pytest.mark.parametrize("count", [0, 1, 4])
def test_each_item_of_a_batch_is_a_line(agent: AgentDouble, commands: PreparedCommands, count: int) -> None:
    items = [{"slot": "web/1", "line": text} for text in ("}, {", '},\t{"', "\n\\", "é\t")][:count]
    commands.answers = {"logs": [{"batch": items, "first": 0}]}
    expected = "".join(f"{json.dumps(item)}\n" for item in items).encode()
    assert _request(agent, "GET", "/v1/deployments/shop/logs") == (200, expected)


@pytest.mark.parametrize("code", list(ErrorCode))
def test_an_error_has_the_status_of_its_code_and_includes_the_hint(
    agent: AgentDouble, commands: PreparedCommands, code: ErrorCode
) -> None:
    commands.answers = {
        "ps": CommandError(code, "why", "what to do"),
        "events": [CommandError(code, "why", "what to do")],
    }
    expected = (STATUS[code], {"error": {"code": code.value, "message": "why", "hint": "what to do"}})
    assert _request_json(agent, "GET", "/v1/deployments") == expected
    assert _request_json(agent, "GET", "/v1/events") == expected


def test_an_error_in_the_middle_of_a_stream_is_its_last_line(agent: AgentDouble, commands: PreparedCommands) -> None:
    commands.answers = {"events": [{"n": 1}, CommandError(ErrorCode.UNAVAILABLE, "gone")]}
    status, body = _request(agent, "GET", "/v1/events")
    assert status == 200
    assert [json.loads(line) for line in body.splitlines()] == [
        {"n": 1},
        {"error": {"code": "unavailable", "message": "gone", "hint": ""}},
    ]


def test_an_unexpected_exception_is_an_internal_error_without_details(
    agent: AgentDouble, commands: PreparedCommands, caplog: pytest.LogCaptureFixture
) -> None:
    commands.answers = {"ps": ZeroDivisionError("secret"), "events": [{"n": 1}, ZeroDivisionError("secret")]}
    status, body = _request(agent, "GET", "/v1/deployments")
    assert status == 500
    assert b"secret" not in body
    status, body = _request(agent, "GET", "/v1/events")
    assert json.loads(body.splitlines()[-1])["error"]["code"] == "internal"
    assert "secret" in caplog.text


@pytest.mark.parametrize(
    ("method", "path"),
    [
        *[("GET", "/"), ("GET", "/v2/nodes"), ("PUT", "/v1/nodes"), ("POST", "/v1/nodes"), ("DELETE", "/metrics")],
        *[("GET", "/v1/nodes/"), ("GET", "/v1%2Fnodes"), ("GET", "/v1/deployments//history")],
        ("GET", "/v1/deployments/%7Bapp%7D"),
        *[("POST", "/v1/nodes/a/courier/http"), ("POST", "/v1/nodes/a/courier/123456")],
    ],
)
def test_an_unknown_route_is_a_404_in_json(
    agent: AgentDouble, commands: PreparedCommands, method: str, path: str
) -> None:
    status, body = _request_json(agent, method, path)
    assert (status, body["error"]["code"]) == (404, "not_found")
    assert _request(agent, "HEAD", "/v1/nodes") == (404, b"")
    assert commands.asked == []


@pytest.mark.parametrize(
    ("method", "path", "body", "message"),
    [
        ("POST", "/v1/deployments", b"{", "not valid JSON"),
        ("POST", "/v1/deployments", b"[]", "must be a JSON object"),
        ("POST", "/v1/deployments", b"\xff", "not valid JSON"),
        ("POST", "/v1/deployments", b"[" * 100_000, "nested too deeply"),
        ("POST", "/v1/deployments", b'{"spec": NaN}', "NaN"),
        ("POST", "/v1/deployments", b'{"spec": {"a": "\\ud800"}}', "not valid JSON"),
        ("POST", "/v1/deployments", b"", "missing required argument 'spec'"),
        (
            "POST",
            "/v1/deployments",
            b'{"spec": 1, "dryrun": true}',
            "unknown argument 'dryrun'; body: 'spec' must be a JSON object",
        ),
        ("POST", "/v1/deployments/a/scale", b'{"services": {"web": -1}}', "non-negative integer"),
        ("POST", "/v1/deployments/a/scale", b'{"services": {"web": true}}', "non-negative integer"),
        ("POST", "/v1/deployments/a/release", b'{"slot": ""}', "'slot' must be"),
        (
            "POST",
            "/v1/join",
            b'{"peer": "node-1"}',
            "'peer' must be a valid address: invalid address 'node-1': expected HOST:PORT",
        ),
        ("POST", "/v1/leave", b'{"timeout_s": 1e9}', "between 0 and 86400"),
        ("GET", "/v1/nodes?x=1", None, "unknown argument 'x'"),
        ("GET", "/v1/nodes", b"{}", "does not accept a request body"),
        ("GET", "/v1/events?follow=perhaps", None, "true or false"),
        ("GET", "/v1/deployments/a/logs?tail=-1", None, "non-negative integer"),
        ("GET", "/v1/deployments/%00", None, "printable"),
    ],
)
def test_an_invalid_request_is_rejected_with_all_its_errors(
    agent: AgentDouble, commands: PreparedCommands, method: str, path: str, body: bytes | None, message: str
) -> None:
    status, answer = _request(agent, method, path, body)
    error = json.loads(answer)["error"]
    assert (status, error["code"]) == (400, "bad_request")
    assert message in error["message"]
    assert commands.asked == []


def test_a_body_over_the_limit_is_refused(agent: AgentDouble, commands: PreparedCommands) -> None:
    body = b'{"spec": {"a": "' + b"x" * BODY_SIZE_BYTES_MAX + b'"}}'
    status, answer = _request(agent, "POST", "/v1/deployments", body)
    assert (status, json.loads(answer)["error"]["code"]) == (413, "bad_request")
    assert commands.asked == []


_JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats(allow_nan=False) | st.text(max_size=5),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=5), inner, max_size=3),
    max_leaves=8,
)
_BODIES = st.binary(max_size=60) | st.one_of(
    _JSON,
    st.dictionaries(st.sampled_from(["spec", "dry_run", "replace", "services", "slot", "peer", "timeout_s"]), _JSON),
).map(lambda value: json.dumps(value).encode())


@settings(max_examples=examples(60), deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(
    st.sampled_from(
        ["/v1/deployments", "/v1/deployments/a/scale", "/v1/deployments/a/release", "/v1/join", "/v1/leave"]
    ),
    _BODIES,
)
def test_any_body_is_executed_or_rejected_in_json(
    agent: AgentDouble, commands: PreparedCommands, path: str, body: bytes
) -> None:
    status, answer = _request(agent, "POST", path, body)
    assert status in (200, 400)
    for line in answer.splitlines():
        assert isinstance(json.loads(line), dict)


def _wait_for(condition: Any) -> None:
    deadline = time.monotonic() + 10
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.005)


def test_a_followed_stream_closes_when_its_client_disconnects(agent: AgentDouble, commands: PreparedCommands) -> None:
    commands.answers = {"events": [{"n": 1}]}
    commands.endless = frozenset({"events"})
    connection = _Connection(agent.socket_path)
    connection.request("GET", "/v1/events?follow=1")
    response = connection.getresponse()
    assert response.readline() == b'{"n": 1}\n'
    response.close()
    connection.close()
    _wait_for(lambda: commands.closed == ["events"])


def test_a_stream_without_items_yet_still_sends_its_response_headers(
    agent: AgentDouble, commands: PreparedCommands
) -> None:
    commands.endless = frozenset({"events"})
    connection = _Connection(agent.socket_path)
    connection.request("GET", "/v1/events?follow=1")
    response = connection.getresponse()
    assert (response.status, commands.closed) == (200, [])
    response.close()
    _wait_for(lambda: commands.closed == ["events"])


def test_streams_are_bounded(agent: AgentDouble, commands: PreparedCommands) -> None:
    commands.answers = {"events": [{"n": 1}]}
    commands.endless = frozenset({"events"})
    open_ = []
    for _ in range(STREAMS_MAX):
        connection = _Connection(agent.socket_path)
        connection.request("GET", "/v1/events?follow=1")
        open_.append(connection.getresponse())
        assert open_[-1].status == 200
    assert _request(agent, "GET", "/v1/events")[0] == 503
    for response in open_:
        response.close()
    _wait_for(lambda: agent.api.counters()["streams_open"] == 0)


def test_metrics_are_served_on_the_socket_and_over_tcp_when_asked(tmp_path: Path, agent: AgentDouble) -> None:
    assert _request(agent, "GET", "/metrics") == (200, b"gary_test_metric 1\n")
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    with AgentDouble(tmp_path / "s", PreparedCommands(), f"127.0.0.1:{port}"):
        connection = http.client.HTTPConnection("127.0.0.1", port, timeout=10)
        connection.request("GET", "/metrics")
        assert connection.getresponse().read() == b"gary_test_metric 1\n"
        connection.request("GET", "/v1/version")
        assert connection.getresponse().status == 404
        connection.close()


def test_the_socket_is_limited_to_its_owner_and_group_and_removed_on_shutdown(tmp_path: Path) -> None:
    path = tmp_path / "agent.sock"
    with AgentDouble(path, PreparedCommands()):
        assert path.stat().st_mode & 0o777 == 0o660
    assert not path.exists()


def test_a_stale_socket_is_replaced_and_a_live_one_is_not(tmp_path: Path) -> None:
    path = tmp_path / "agent.sock"
    with socket.socket(socket.AF_UNIX) as stale:
        stale.bind(str(path))
    with AgentDouble(path, PreparedCommands(answers={"version": {"version": "1"}})) as first:
        with pytest.raises(SocketUnusable, match="already listening"), AgentDouble(path, PreparedCommands()):
            pass
        assert _request(first, "GET", "/v1/version")[0] == 200


def test_a_regular_file_at_the_socket_path_is_never_touched(tmp_path: Path) -> None:
    path = tmp_path / "agent.sock"
    path.write_text("precious")
    with pytest.raises(SocketUnusable, match="not a socket"), AgentDouble(path, PreparedCommands()):
        pass
    assert path.read_text() == "precious"


def test_metrics_are_read_from_the_subsystems_when_scraped() -> None:
    metrics = Metrics()
    counts = {"frames_dropped": 1}
    metrics.add_counters("gossip", lambda: counts)
    metrics.add_gauges("gossip", lambda: {"members": 5, "queue.bytes": 2.5})
    counts["frames_dropped"] = 7
    text = metrics.render().decode()
    assert "\ngary_gossip_frames_dropped_total 7.0\n" in text
    assert "\ngary_gossip_members 5.0\n" in text
    assert "\ngary_gossip_queue_bytes 2.5\n" in text
    assert "process_resident_memory_bytes" in text


def test_a_body_full_of_arguments_is_refused_without_parsing_it(agent: AgentDouble) -> None:
    body = json.dumps({"spec": {}, **{f"a{number}": 0 for number in range(250_000)}}).encode()
    tracemalloc.start()
    try:
        status, answer = _request(agent, "POST", "/v1/deployments", body)
        peak_bytes = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert (status, len(answer) < 500, b"more than 64 arguments" in answer) == (400, True, True)
    assert peak_bytes < 4 * len(body)


def test_an_error_that_quotes_huge_input_keeps_its_beginning_and_its_end(agent: AgentDouble) -> None:
    status, answer = _request_json(agent, "POST", "/v1/join", {"peer": "x" * 1_000_000, "y" * 1_000_000: 1})
    message = answer["error"]["message"]
    assert (status, len(message) <= 16_000) == (400, True)
    assert message.startswith(f"join: body: unknown argument '{'y' * 64}'; ")
    assert "HOST:PORT" in message[-100:]


_OLD_CLI = "Host: localhost\r\nConnection: close\r\nContent-Length: 0\r\n"


@pytest.mark.parametrize(
    ("path", "headers", "is_refused"),
    [
        ("nodes", _OLD_CLI, True),
        ("nodes", f"{_OLD_CLI}Content-Type: application/json\r\n", True),
        ("nodes", f"{_OLD_CLI}User-Agent: gary/0.1.0\r\n", True),
        ("version", _OLD_CLI, False),
        ("nodes", f"{_OLD_CLI}User-Agent: gary/99.0\r\n", False),
        ("nodes", f"{_OLD_CLI}User-Agent: script/0.1\r\n", False),
        ("nodes", "Host: localhost\r\nConnection: close\r\n", False),
    ],
)
def test_only_an_older_cli_is_told_to_upgrade(
    agent: AgentDouble, commands: PreparedCommands, path: str, headers: str, is_refused: bool
) -> None:
    with socket.socket(socket.AF_UNIX) as connection:
        connection.connect(str(agent.socket_path))
        connection.sendall(f"GET /v1/{path} HTTP/1.1\r\n{headers}\r\n".encode())
        response = connection.makefile("rb").read()
    assert (b"upgrade Gary on this machine" in response, not commands.asked) == (is_refused, is_refused)
