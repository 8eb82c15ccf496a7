"""Read the names and dates of an X.509 certificate (RFC 5280, section 4.1).

``ssl`` decodes only a certificate that it has verified, and ``cryptography`` is too large for the agent's process.
Nothing is trusted because of these fields.
"""

from __future__ import annotations

from collections.abc import Iterator
from datetime import UTC, datetime

from gary.core.io.https_requests import ServedCertificate

_SEQUENCE, _UTC_TIME, _EXTENSIONS, _DNS_NAME = 0x30, 0x17, 0xA3, 0x82
_LONG_FORM = 0x80
_ALTERNATIVE_NAMES = bytes((0x55, 0x1D, 0x11))
"""The object identifier 2.5.29.17."""


def parse_certificate(der: bytes) -> ServedCertificate:
    """Raises ``ValueError``."""
    try:
        signed, _algorithm = _tagged(_SEQUENCE, _unwrap(der))
        _algorithm, _issuer, validity, _subject, _key = _tagged(_SEQUENCE, signed)
        not_before_s, not_after_s = (_unix_time(*each) for each in _elements(validity))
        return ServedCertificate(tuple(_dns_names(signed)), not_before_s, not_after_s)
    except ValueError as error:
        raise ValueError("invalid certificate: expected X.509 in DER") from error


def _dns_names(signed: bytes) -> Iterator[str]:
    for extensions in _tagged(_EXTENSIONS, signed):
        for extension in _tagged(_SEQUENCE, _unwrap(extensions)):
            (_, identifier), *_, (_, value) = _elements(extension)
            if identifier == _ALTERNATIVE_NAMES:
                yield from (name.decode("ascii") for name in _tagged(_DNS_NAME, _unwrap(value)))


def _unix_time(tag: int, text: bytes) -> float:
    if tag == _UTC_TIME:
        text = (b"19" if text >= b"50" else b"20") + text
    month, day, hour, minute, second = (int(text[at : at + 2]) for at in range(4, 14, 2))
    return datetime(int(text[:4]), month, day, hour, minute, second, tzinfo=UTC).timestamp()


def _unwrap(der: bytes) -> bytes:
    (contents,) = _tagged(_SEQUENCE, der)
    return contents


def _tagged(tag: int, der: bytes) -> list[bytes]:
    return [contents for found, contents in _elements(der) if found == tag]


def _elements(der: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield the tag and the contents of each of the consecutive elements."""
    at = 0
    while at < len(der):
        (tag, size), start = der[at : at + 2], at + 2
        if size >= _LONG_FORM:
            start += size - _LONG_FORM
            size = int.from_bytes(der[at + 2 : start], "big")
        if (at := start + size) > len(der):
            raise ValueError("an element is truncated")
        yield tag, der[start:at]
