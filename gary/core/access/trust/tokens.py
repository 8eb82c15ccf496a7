"""Encode and decode join tokens: an invitation as one line of text, which the user copies to the joining host.

A token has the issuing node's address, and the root CA certificate with which the joining node verifies the cluster. It
also has a temporary certificate and the seed of its key. These allow a TLS connection that can only send a join
request: see ``join_request``.
"""

from __future__ import annotations

import base64
import hashlib
import zlib
from dataclasses import astuple, dataclass, field
from typing import Any

import msgpack

from gary.core.access.trust.ledger_entries import CERTIFICATE_LENGTH_MAX, UNREADABLE
from gary.core.io.certificate_requests import NUMBER_SIZE_BYTES
from gary.model.errors import GaryError
from gary.model.identity import NodeId, is_node_id
from gossip.transport import GUEST, Credentials

PREFIX = "gary1."
LENGTH_MAX = 8192
UNPACKED_SIZE_BYTES_MAX = 16 * 1024
ADDRESSES_MAX = 8
CHECKSUM_SIZE_BYTES = 4


class BadToken(GaryError):
    """The user passed a string that is not a valid join token, or only part of one."""


@dataclass(frozen=True, slots=True)
class Token:
    """The contents of a token for joining a cluster.

    ``invitation`` is its id, 32 hex characters. ``issuer`` is the only node that accepts it, at one of ``addresses``.
    ``expires_s`` is Unix time. ``guest_number`` is the seed of the key of the temporary ``guest_certificate``.
    The fields are encoded in this order.
    """

    cluster: bytes
    issuer: NodeId
    addresses: tuple[str, ...]
    invitation: str
    expires_s: int
    root_certificate: str
    guest_certificate: str
    guest_number: bytes = field(repr=False)

    @property
    def guest(self) -> str:
        """The name in the temporary certificate that the joining node uses."""
        return GUEST + self.invitation

    def credentials(self, guest_key: str) -> Credentials:
        """Return the TLS credentials for sending a join request. ``guest_key`` is derived from ``guest_number``."""
        return Credentials(self.guest_certificate, guest_key, (self.root_certificate,), ignores_dates=True)


def write(token: Token) -> str:
    """Encode a join token as one line without spaces."""
    # Compression removes the one-third overhead of PEM.
    body = zlib.compress(msgpack.packb(astuple(token)))
    return PREFIX + base64.urlsafe_b64encode(_checksum(body) + body).rstrip(b"=").decode()


def read(text: str) -> Token:
    """Decode a join token, ignoring whitespace. Raises ``BadToken`` with the reason if it is invalid."""
    text = "".join(text.split())
    if not text.startswith(PREFIX):
        raise BadToken(f"invalid join token: it must start with {PREFIX!r}; create one with 'gary invite'")
    if len(text) > LENGTH_MAX:
        raise BadToken(f"invalid join token: longer than {LENGTH_MAX} characters")
    try:
        encoded = text[len(PREFIX) :]
        data = base64.b64decode(encoded + "=" * (-len(encoded) % 4), altchars=b"-_", validate=True)
    except ValueError as error:
        raise BadToken("the join token is damaged: it contains invalid characters") from error
    body = data[CHECKSUM_SIZE_BYTES:]
    if data[:CHECKSUM_SIZE_BYTES] != _checksum(body):
        raise BadToken("the join token is damaged or incomplete; copy the whole token")
    try:
        return _token(_unpacked(body))
    except (*UNREADABLE, zlib.error) as error:
        raise BadToken(
            "cannot read the join token: it was created by another version of Gary or by another program"
        ) from error


def _token(fields: Any) -> Token:
    cluster, issuer, addresses, invitation, expires_s, root_certificate, guest_certificate, number = fields[:8]
    is_valid = (
        (isinstance(cluster, bytes) and len(cluster) == 16)
        and (is_node_id(issuer) and is_node_id(invitation))
        and (isinstance(number, bytes) and len(number) == NUMBER_SIZE_BYTES)
        and (type(expires_s) is int and 0 <= expires_s < 2**40)
        and (isinstance(addresses, list) and 0 < len(addresses) <= ADDRESSES_MAX)
        and all(isinstance(address, str) and 0 < len(address) <= 300 for address in addresses)
        and all(map(_is_certificate, (root_certificate, guest_certificate)))
    )
    if not is_valid:
        raise ValueError("a token field has the wrong type or size")
    return Token(cluster, issuer, tuple(addresses), invitation, expires_s, root_certificate, guest_certificate, number)


def _checksum(body: bytes) -> bytes:
    """Return a checksum that detects copying mistakes in a token. TLS, not the checksum, prevents forgery."""
    return hashlib.sha256(body).digest()[:CHECKSUM_SIZE_BYTES]


def _unpacked(body: bytes) -> Any:
    decompressor = zlib.decompressobj()
    data = decompressor.decompress(body, UNPACKED_SIZE_BYTES_MAX)
    if decompressor.unconsumed_tail or not decompressor.eof:
        raise ValueError("the decompressed token is too large or incomplete")
    return msgpack.unpackb(data)


def _is_certificate(value: object) -> bool:
    return isinstance(value, str) and 0 < len(value) <= CERTIFICATE_LENGTH_MAX
