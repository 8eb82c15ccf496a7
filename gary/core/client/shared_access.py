"""Credentials that also cover the external secrets and shared networks of an application. No IO.

Each secret and network is a deployment of its own, and needs its own verification secret. A user who asks for access
does not know their names. So the credential has a third part, a seed, from which the CLI of the granting user derives a
verification secret for each name. No node receives the seed, and it is never used for an application.
"""

from __future__ import annotations

import hashlib
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from gary.core.access.trust.credentials import (
    VERIFICATION_SECRET_SIZE_BYTES,
    BadCredential,
    Credential,
    credential,
    read_credential,
)

if TYPE_CHECKING:
    from gary.core.access.trust.keys import KeyPair

_SEED_PREFIX: Final = b"gary watchword seed\0"
_PERSON: Final = b"gary shared"


@dataclass(frozen=True, slots=True)
class SharedCredential:
    """The credential for one ``application`` with the operator's ``seed``, written as ``KEY:WATCHWORD:SEED``."""

    application: Credential
    seed: bytes

    def __str__(self) -> str:
        return f"{self.application}:{self.seed.hex()}"

    def derived(self, name: str) -> Credential:
        """Return the credential for the deployment ``name``, which is a secret or a network."""
        hashed = hashlib.blake2b(
            name.encode(), key=self.seed, digest_size=VERIFICATION_SECRET_SIZE_BYTES, person=_PERSON
        )
        return Credential(self.application.key, hashed.digest())


def shared_credential(operator: KeyPair, name: str, cluster: bytes) -> SharedCredential:
    """Derive the operator's credential for the application ``name``. The seed is the same for all applications."""
    seed = hashlib.sha256(operator.sign(_SEED_PREFIX + cluster)).digest()[:VERIFICATION_SECRET_SIZE_BYTES]
    return SharedCredential(credential(operator, name, cluster), seed)


def read_shared_credential(text: str) -> SharedCredential:
    """Parse a credential of the form ``KEY:WATCHWORD:SEED``. Raises ``BadCredential``."""
    application, _, written = text.rpartition(":")
    try:
        seed = bytes.fromhex(written)
    except ValueError:
        seed = b""
    if text.count(":") != 2 or len(seed) != VERIFICATION_SECRET_SIZE_BYTES:
        raise BadCredential("invalid credential: expected KEY:WATCHWORD:SEED")
    return SharedCredential(read_credential(application), seed)


def without_seed(text: str) -> str:
    """Return the part of a credential, in either form, that may be sent to a node."""
    return ":".join(text.split(":")[:2])
