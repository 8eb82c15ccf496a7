"""Tests of the reader of HTTP responses."""

from __future__ import annotations

import contextlib
from io import BytesIO

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gary.cli.connection.http_response import HttpResponse

SIZED = b"HTTP/1.1 404 Not Found\r\nServer: test\r\nContent-Length: 5\r\n\r\nhello"
CHUNKED = b"HTTP/1.1 404 Not Found\r\ntransfer-encoding: Chunked\r\n\r\n2\r\nhe\r\n3\r\nllo\r\n0\r\n"
UNTIL_CLOSED = b"HTTP/1.0 404 Not Found\r\n\r\nhello"


@pytest.mark.parametrize("data", [SIZED + b"more", CHUNKED + b"\r\n", UNTIL_CLOSED])
def test_a_body_ends_at_its_length_at_the_last_chunk_or_with_the_connection(data: bytes) -> None:
    response = HttpResponse(BytesIO(data))
    assert (response.status, response.read()) == (404, b"hello")


@pytest.mark.parametrize("data", [SIZED, CHUNKED])
def test_a_response_that_is_cut_off_anywhere_is_an_error(data: bytes) -> None:
    for length in range(len(data)):
        with pytest.raises(ConnectionError, match="incomplete"):
            HttpResponse(BytesIO(data[:length])).read()


@given(st.lists(st.sampled_from([b"a", b"\n", b"b\r\nc", b"0123456789ab"])))
def test_lines_do_not_depend_on_the_chunks(chunks: list[bytes]) -> None:
    body = b"".join(b"%x\r\n%b\r\n" % (len(chunk), chunk) for chunk in [*chunks, b"end", b""])
    response = HttpResponse(BytesIO(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n" + body))
    assert [line for lines in response.lines() for line in lines] == b"".join([*chunks, b"end"]).split(b"\n")


@given(st.sampled_from([SIZED, CHUNKED]), st.integers(0, len(CHUNKED)), st.binary(max_size=8))
def test_damaged_bytes_raise_only_a_connection_error(data: bytes, at: int, damage: bytes) -> None:
    with contextlib.suppress(ConnectionError):
        HttpResponse(BytesIO(data[:at] + damage + data[at + 1 :])).read()
