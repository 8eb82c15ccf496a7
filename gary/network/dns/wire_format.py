"""Reads DNS queries and writes responses (RFC 1035, and RFC 6891 for EDNS). Forwarded messages pass unchanged."""

from __future__ import annotations

from collections.abc import Sequence

NOERROR, FORMERR, SERVFAIL, NXDOMAIN, NOTIMP, REFUSED = range(6)
A, PTR, ANY = 1, 12, 255

QUERY_SIZE_BYTES_MAX = 1024
MESSAGE_SIZE_BYTES_MAX = 65535
_UDP_SIZE_BYTES = 512
"""The largest UDP response for a client without EDNS."""
_HEADER_SIZE_BYTES = 12
_NAME_SIZE_BYTES_MAX = 255
_LABEL_SIZE_BYTES_MAX = 63

_RESPONSE, _OPCODE, _AUTHORITATIVE, _TRUNCATED = 0x8000, 0x7800, 0x400, 0x200
_RECURSION_DESIRED, _RECURSION_AVAILABLE, _CODE = 0x100, 0x80, 0xF
_NAME_OF_QUESTION = b"\xc0\x0c"
_CLASS_IN = b"\0\1"
_OPT_START = b"\0\0\x29"
_OPT = _OPT_START + QUERY_SIZE_BYTES_MAX.to_bytes(2) + bytes(6)


class BadQuery(Exception):
    """A DNS query was rejected. ``response`` is the error response for the client, or empty to send nothing."""

    def __init__(self, reason: str, response: bytes = b"") -> None:
        super().__init__(reason)
        self.response = response


class Query:
    """A parsed DNS query with one question. ``name`` is in lower case and has no final dot. Raises ``BadQuery``."""

    __slots__ = ("_has_edns", "_question", "_size_bytes_max", "id", "is_tcp", "message", "name", "type")

    def __init__(self, message: bytes, *, is_tcp: bool) -> None:
        _check_header(message)
        self.message, self.is_tcp, self.id = message, is_tcp, _number(message, 0)
        self.name, end = _read_name(message)
        self.type = _number(message, end)
        self._question, rest = message[_HEADER_SIZE_BYTES : end + 4], message[end + 4 :]
        self._has_edns = rest.startswith(_OPT_START) and len(rest) >= len(_OPT)
        udp_size_bytes = max(_UDP_SIZE_BYTES, _number(rest, len(_OPT_START)) if self._has_edns else 0)
        self._size_bytes_max = MESSAGE_SIZE_BYTES_MAX if is_tcp else udp_size_bytes

    def response(self, code: int, records: Sequence[bytes] = ()) -> bytes:
        """Build a DNS response with as many records as fit. If some do not, it is marked as truncated so the client
        uses TCP.
        """
        opt = _OPT if self._has_edns else b""
        free_bytes = self._size_bytes_max - _HEADER_SIZE_BYTES - len(self._question) - len(opt)
        fitting = []
        for encoded in records:
            free_bytes -= len(encoded)
            if free_bytes < 0:
                break
            fitting.append(encoded)
        flags = code | (_AUTHORITATIVE if code in (NOERROR, NXDOMAIN) else 0) | (_TRUNCATED if free_bytes < 0 else 0)
        header = _header(self.message, flags, (1, len(fitting), 0, self._has_edns))
        return b"".join((header, self._question, *fitting, opt))

    def is_answered_by(self, message: bytes) -> bool:
        is_response = len(message) >= _HEADER_SIZE_BYTES and bool(_number(message, 2) & _RESPONSE)
        return is_response and _number(message, 0) == self.id


def response_code(response: bytes) -> int:
    return _number(response, 2) & _CODE


def record(type: int, ttl_s: int, data: bytes) -> bytes:
    """Encode a DNS resource record for the name in the query's question."""
    return b"".join((_NAME_OF_QUESTION, type.to_bytes(2), _CLASS_IN, ttl_s.to_bytes(4), len(data).to_bytes(2), data))


def encode_name(name: str) -> bytes | None:
    """Encode a name in DNS wire format. Return None if it is invalid, such as a name with a label that is too long."""
    labels = name.encode().split(b".")
    if not all(0 < len(label) <= _LABEL_SIZE_BYTES_MAX for label in labels):
        return None
    encoded = b"".join(bytes([len(label)]) + label for label in labels) + b"\0"
    return encoded if len(encoded) <= _NAME_SIZE_BYTES_MAX else None


def _check_header(message: bytes) -> None:
    if len(message) < _HEADER_SIZE_BYTES:
        raise BadQuery("the message is shorter than a DNS header")
    if _number(message, 2) & _RESPONSE:
        raise BadQuery("the DNS message is a response, not a query")  # Replying could start an endless loop.
    if len(message) > QUERY_SIZE_BYTES_MAX:
        raise BadQuery("the DNS query is too large", _header(message, FORMERR))
    if _number(message, 2) & _OPCODE or _number(message, 4) != 1:
        raise BadQuery("the DNS message is not a standard query with one question", _header(message, NOTIMP))


def _read_name(message: bytes) -> tuple[str, int]:
    """Return the queried name and the offset after it. As the first name in the message, it cannot be compressed."""
    labels, offset = [], _HEADER_SIZE_BYTES
    while offset < len(message) and 0 < message[offset] <= _LABEL_SIZE_BYTES_MAX:
        start, offset = offset + 1, offset + 1 + message[offset]
        labels.append(message[start:offset])
    end = offset + 1
    if end + 4 > len(message) or message[offset] or end - _HEADER_SIZE_BYTES > _NAME_SIZE_BYTES_MAX:
        raise BadQuery("the question section of the DNS query is malformed", _header(message, FORMERR))
    return b".".join(labels).lower().decode(errors="replace"), end


def _header(query: bytes, flags: int, counts: Sequence[int] = (0, 0, 0, 0)) -> bytes:
    flags |= _RESPONSE | _RECURSION_AVAILABLE | (_number(query, 2) & (_OPCODE | _RECURSION_DESIRED))
    return query[:2] + b"".join([number.to_bytes(2) for number in (flags, *counts)])


def _number(message: bytes, offset: int) -> int:
    return int.from_bytes(message[offset : offset + 2])
