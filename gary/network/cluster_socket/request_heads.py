"""Read the head of an HTTP/1 request. ``http.server`` would add half to the memory of the socket's process."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Final, NamedTuple

from gary.network.cluster_socket.docker_api import Refusal

LINE_BYTES_MAX: Final = 2**16
HEADERS_MAX: Final = 100
_REQUEST_LINE: Final = re.compile(r"(\S+) +(\S+) +HTTP/1\.([0-9]) *", re.ASCII)
_INVALID: Final = "invalid HTTP request"


class RequestHead(NamedTuple):
    """``is_last``: no request can follow on the connection, because the client says so or sends a body."""

    method: str
    target: str
    is_last: bool


def read_head(read_line: Callable[[int], bytes]) -> RequestHead:
    """Read up to the empty line. Raises ``Refusal``, or ``EOFError`` if the client has stopped sending."""

    def next_line(status_if_long: int) -> str:
        if len(line := read_line(LINE_BYTES_MAX + 1)) > LINE_BYTES_MAX:
            raise Refusal(status_if_long, _INVALID)
        if not line:
            raise EOFError
        return line.decode("latin-1").rstrip("\r\n")

    if (request := _REQUEST_LINE.fullmatch(next_line(414))) is None:
        raise Refusal(400, _INVALID)
    method, target, minor_version = request.groups()
    is_last = minor_version == "0"
    for _ in range(HEADERS_MAX + 1):
        if not (header := next_line(431)):
            return RequestHead(method, target, is_last)
        name, _colon, value = header.lower().partition(":")
        has_body = name == "transfer-encoding" or (name == "content-length" and value.strip() != "0")
        is_last |= has_body or (name == "connection" and "close" in value)
    raise Refusal(431, _INVALID)
