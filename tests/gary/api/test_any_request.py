"""Checks that any input on the API socket gets one well-formed response, and runs only the requested operation.

``corpus`` holds raw requests for known edge cases. Each file name begins with the expected status. Every run sends all
of them, and also mutates them into random requests.
"""

from __future__ import annotations

import contextlib
import json
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from gary.api.connections import Limits
from gary.api.server import STATUS
from tests.examples import examples
from tests.gary.agent_double import AgentDouble, PreparedCommands
from tests.gary.api.raw_client import RawClient
from tests.routes import ROUTES

CORPUS = sorted((Path(__file__).parent / "corpus").glob("*.http"))
STATUSES = {200, 403, 408, 413, 417, 431, *STATUS.values()} - {STATUS[code] for code in STATUS if code == "internal"}
SHORT_TIMEOUTS = Limits(head_s=0.05, body_s=0.05, close_timeout_s=0.05)

any_request = settings(max_examples=examples(200), suppress_health_check=[HealthCheck.function_scoped_fixture])


@pytest.fixture(scope="module")
def agents() -> Iterator[dict[bool, AgentDouble]]:
    """Two agents: one with very short timeouts (key ``True``), and one whose timeouts suit a busy machine."""
    with tempfile.TemporaryDirectory(prefix="g-") as directory, contextlib.ExitStack() as running:
        yield {
            is_short: running.enter_context(
                AgentDouble(Path(directory) / f"s{is_short}", PreparedCommands(), limits=limits)
            )
            for is_short, limits in (
                (True, SHORT_TIMEOUTS),
                (False, Limits(head_s=1.0, body_s=1.0, close_timeout_s=0.05)),
            )
        }


def _send_and_check(agent: AgentDouble, request: bytes) -> tuple[int, list[str]]:
    """Send ``request`` and return the status and the operations that ran. Fails if the response is malformed."""
    agent.commands.asked.clear()
    with contextlib.closing(RawClient(agent.socket_path)) as client:
        response = client.send(request).receive_all()
    while response.startswith(b"HTTP/1.1 100 Continue\r\n\r\n"):
        response = response.partition(b"\r\n\r\n")[2]
    head, end, body = response.partition(b"\r\n\r\n")
    assert end, "the server sent no response"
    first, *lines = head.decode("ascii").split("\r\n")
    version, status, _ = first.split(" ", 2)
    headers = {name.lower(): value for name, _, value in (line.partition(": ") for line in lines)}
    assert version in ("HTTP/1.1", "HTTP/1.0") or (version, status) == ("HTTP/0.9", "400")
    assert headers.get("connection", "close") == "close"
    if "content-length" in headers and not request.startswith(b"HEAD"):
        assert len(body) == int(headers["content-length"]), "the body does not match Content-Length"
    if headers.get("content-type", "").startswith("application/json") and not request.startswith(b"HEAD"):
        assert isinstance(json.loads(body), dict)
    operations = [operation for operation, _ in agent.commands.asked]
    assert (len(operations) == 1) == (status == "200" and b"gary_test_metric" not in body)
    return int(status), operations


@pytest.mark.parametrize("file", CORPUS, ids=lambda file: file.stem)
def test_a_corpus_request_gets_the_status_in_its_file_name(agents: dict[bool, AgentDouble], file: Path) -> None:
    expected = int(file.name[:3])
    status, _ = _send_and_check(agents[expected == 408], file.read_bytes())
    assert status == expected


@any_request
@given(st.binary(max_size=200))
def test_any_bytes_get_a_response(agents: dict[bool, AgentDouble], sent: bytes) -> None:
    assert _send_and_check(agents[True], sent)[0] in STATUSES


_BYTES = st.binary(max_size=6) | st.sampled_from([b"\r\n", b"\n", b"\0", b":", b" ", b"%", b"0", b"\r\n\r\n", b"\xff"])


@st.composite
def _mutated(draw: Any) -> bytes:
    """Generate a corpus request with some bytes inserted, removed or replaced."""
    request: bytes = draw(st.sampled_from(CORPUS)).read_bytes()
    for _ in range(draw(st.integers(1, 3))):
        start = draw(st.integers(0, len(request)))
        request = request[:start] + draw(_BYTES) + request[start + draw(st.integers(0, 4)) :]
    return request


@any_request
@given(_mutated())
def test_a_mutated_request_gets_a_response(agents: dict[bool, AgentDouble], sent: bytes) -> None:
    assert _send_and_check(agents[True], sent)[0] in STATUSES


_SEGMENT = st.sampled_from(["shop", "a%20b", "%2F", "%", "%zz", "%ED%A0%80", "..", "", "ü", "a" * 300])
_JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | st.text(max_size=5),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=5), inner, max_size=3),
    max_leaves=6,
)
_HEADERS = st.sampled_from(
    [
        *("Host: gary", "Host: localhost", "Host: evil.example", "Origin: null", "Sec-Fetch-Site: none", "Accept: */*"),
        *("Expect: 100-continue", "Connection: keep-alive", "Upgrade: h2c", "Content-Type: text/plain", "Cookie: a=b"),
        *("Content-Encoding: gzip", "Content-Encoding: br", "Range: bytes=0-1", "If-Match: *", "TE: trailers"),
    ]
)


@st.composite
def _structured(draw: Any) -> bytes:
    """Generate a request for a real route, with arbitrary arguments and valid or slightly invalid framing."""
    route = draw(st.sampled_from(ROUTES))
    path = route.path
    for part in ("{app}", "{node}", "{invitation}"):
        path = path.replace(part, draw(_SEGMENT)) if part in path else path
    names = [field.name for field in (*route.fields_in("query"), *route.fields_in("body"))] or ["x"]
    query = "&".join(f"{name}={draw(_SEGMENT)}" for name in draw(st.lists(st.sampled_from(names), max_size=2)))
    value = (
        draw(st.dictionaries(st.sampled_from(names), _JSON, max_size=3) | _JSON) if route.fields_in("body") else None
    )
    body = b"" if value is None else json.dumps(value).encode()
    length = len(body) + draw(st.sampled_from([0, 0, 0, 0, -1, 1]))
    framing = draw(st.sampled_from([b"Content-Length: %d" % length, b"Transfer-Encoding: chunked", b""]))
    if framing.startswith(b"Transfer"):
        body = b"%x\r\n%b\r\n0\r\n\r\n" % (len(body), body) if body else b"0\r\n\r\n"
    target = path + (f"?{query}" if query else "")
    lines = [f"{route.method} {target} HTTP/1.1", *draw(st.lists(_HEADERS, max_size=3))]
    return b"\r\n".join([*(line.encode() for line in lines), *([framing] if framing else []), b"", body])


@any_request
@given(_structured())
def test_any_request_for_a_route_gets_a_result_or_an_error(agents: dict[bool, AgentDouble], sent: bytes) -> None:
    status, operations = _send_and_check(agents[True], sent)
    assert status in STATUSES
    assert set(operations) <= {route.name for route in ROUTES}
