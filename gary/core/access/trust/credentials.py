"""Operator credentials: the string that a user hands over to be granted access to a deployment.

A credential is ``KEY:WATCHWORD``, both in hexadecimal. The deployment's members store it in the document and accept
commands signed with the key. The watchword is a verification secret for the opposite direction: a node that knows it
has seen the document, so the operator can trust that node with commands for the deployment. Only the operator's private
key can derive the secret, and members reveal it only to that operator.
"""

from __future__ import annotations

import hashlib
from dataclasses import dataclass
from typing import TYPE_CHECKING

from gary.model.errors import GaryError

if TYPE_CHECKING:
    from gary.core.access.trust.keys import KeyPair

KEY_SIZE_BYTES = 32
VERIFICATION_SECRET_SIZE_BYTES = 16
_PREFIX = b"gary watchword\0"


class BadCredential(GaryError):
    """The user passed a string that is not a valid credential or public key."""


@dataclass(frozen=True, slots=True)
class Credential:
    """An operator's public ``key``, with the secret (``watchword``) by which the operator verifies a deployment's
    nodes.

    The secret is specific to one operator, one deployment and one cluster.
    """

    key: bytes
    watchword: bytes

    def __str__(self) -> str:
        return f"{self.key.hex()}:{self.watchword.hex()}"


def credential(operator: KeyPair, name: str, cluster: bytes) -> Credential:
    """Derive the operator's credential for the deployment ``name`` in ``cluster``. The result is always the same."""
    signature = operator.sign(_PREFIX + cluster + name.encode())
    return Credential(operator.public, hashlib.sha256(signature).digest()[:VERIFICATION_SECRET_SIZE_BYTES])


def read_credential(text: str) -> Credential:
    """Parse a credential of the form ``KEY:WATCHWORD``. Raises ``BadCredential``."""
    key, colon, watchword = text.partition(":")
    if not colon:
        raise BadCredential(
            "invalid credential: expected KEY:WATCHWORD (a public key and a verification secret), not the key alone"
        )
    return Credential(read_key(key), _bytes(watchword, VERIFICATION_SECRET_SIZE_BYTES, "verification secret"))


def read_key(text: str) -> bytes:
    """Parse an operator's public key, given alone or as part of a credential. Raises ``BadCredential``."""
    return _bytes(text.partition(":")[0], KEY_SIZE_BYTES, "operator key")


def _bytes(text: str, size_bytes: int, what: str) -> bytes:
    try:
        value = bytes.fromhex(text)
    except ValueError:
        value = b""
    if len(value) != size_bytes or value.hex() != text:
        raise BadCredential(f"invalid {what} {text!r}: expected {2 * size_bytes} lowercase hexadecimal digits")
    return value
