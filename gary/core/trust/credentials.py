"""Credentials: what an operator hands to somebody who is to let it command a deployment.

A credential is the text ``KEY:WATCHWORD``, both in hexadecimal. The members of the deployment write it into its
document and obey orders that are signed with the key. The watchword works the other way round: a node that knows it has
seen the document, so the operator can trust it with orders about that deployment. Only the operator's secret key can
make the watchword, and members show it to nobody but that operator.
"""

from __future__ import annotations

import hashlib
from dataclasses import dataclass
from typing import TYPE_CHECKING

from gary.errors import GaryError

if TYPE_CHECKING:
    from gary.core.trust.keys import KeyPair

KEY_SIZE_BYTES = 32
VERIFICATION_SECRET_SIZE_BYTES = 16
_PREFIX = b"gary watchword\0"


class BadCredential(GaryError):
    """The user's mistake: a text that is no credential, or no key."""


@dataclass(frozen=True, slots=True)
class Credential:
    """``key``: the operator's public key. ``watchword``: for one operator, one deployment and one cluster."""

    key: bytes
    watchword: bytes

    def __str__(self) -> str:
        return f"{self.key.hex()}:{self.watchword.hex()}"


def credential(operator: KeyPair, name: str, cluster: bytes) -> Credential:
    """The operator's credential for the deployment called ``name`` in the cluster with this id. It never changes."""
    signature = operator.sign(_PREFIX + cluster + name.encode())
    return Credential(operator.public, hashlib.sha256(signature).digest()[:VERIFICATION_SECRET_SIZE_BYTES])


def read_credential(text: str) -> Credential:
    """The inverse of ``str``. Raises ``BadCredential``."""
    key, colon, watchword = text.partition(":")
    if not colon:
        raise BadCredential("a key alone says whom to obey, and not by what its owner knows a member")
    return Credential(read_key(key), _bytes(watchword, VERIFICATION_SECRET_SIZE_BYTES, "a watchword"))


def read_key(text: str) -> bytes:
    """A public key, alone or in a credential. Raises ``BadCredential``."""
    return _bytes(text.partition(":")[0], KEY_SIZE_BYTES, "an operator's key")


def _bytes(text: str, size_bytes: int, what: str) -> bytes:
    try:
        value = bytes.fromhex(text)
    except ValueError:
        value = b""
    if len(value) != size_bytes or value.hex() != text:
        raise BadCredential(f"{text!r} is not {what}: {2 * size_bytes} lowercase hexadecimal digits")
    return value
