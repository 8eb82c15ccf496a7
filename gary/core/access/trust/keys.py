"""Key pairs for signing and public-key encryption ("sealing"). This is the only module that imports PyNaCl.

Each node, root CA and operator has one Ed25519 key pair (Bernstein et al., 2012), used both to sign and to decrypt.
Sealing is NaCl's box (X25519 with XSalsa20-Poly1305) with a single-use sender key. TLS keys and certificates are
created elsewhere: see ``gary.core.io.certificate_requests``.

A node's WireGuard keys are derived from the same pair, so no further key has to be distributed. Ed25519 and X25519 are
two forms of one curve (RFC 7748, section 4.1), and libsodium converts keys from the first to the second.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable
from functools import lru_cache
from typing import TYPE_CHECKING

from nacl.exceptions import CryptoError
from nacl.public import Box, PrivateKey, PublicKey
from nacl.signing import SigningKey, VerifyKey

from gary.model.errors import GaryError
from gary.model.identity import NODE_ID_SIZE_BYTES, NodeId

if TYPE_CHECKING:
    from nacl.secret import SecretBox

SEED_SIZE_BYTES = 32
PUBLIC_SIZE_BYTES = 32
SIGNATURE_SIZE_BYTES = 64
_SALT_SIZE_BYTES = 16
_PEERS_REMEMBERED_MAX = 1024
_ARGON2_PASSES, _ARGON2_MEMORY_BYTES = 3, 64 * 1024 * 1024
"""Argon2id's cost, which suits a small host. Exported CA keys do not record it, so it must not change."""


class BadSeal(GaryError):
    """A message cannot be decrypted, because it is for another key or was modified, or a public key is invalid."""


class Channel:
    """Authenticated encryption between the owners of two key pairs. Only they can read each other's messages."""

    def __init__(self, box: Box) -> None:
        self._box = box

    def seal(self, message: bytes, entropy: Callable[[int], bytes]) -> bytes:
        return bytes(self._box.encrypt(message, entropy(Box.NONCE_SIZE)))

    def open(self, sealed: bytes) -> bytes:
        """Decrypt a message from the other end of the channel. Raises ``BadSeal``."""
        try:
            return bytes(self._box.decrypt(sealed))
        except (CryptoError, ValueError, TypeError) as error:
            raise BadSeal("cannot decrypt the message: it is from another sender or was modified in transit") from error


class KeyPair:
    """An Ed25519 key pair, derived from the 32 secret bytes in ``seed``. ``public`` is the public key."""

    def __init__(self, seed: bytes) -> None:
        self._signing = SigningKey(seed)
        self.public = bytes(self._signing.verify_key)

    def __repr__(self) -> str:
        return f"KeyPair({self.public.hex()[:8]})"

    def sign(self, message: bytes) -> bytes:
        """Return the 64-byte signature of ``message``."""
        return bytes(self._signing.sign(message).signature)

    def open(self, sealed: bytes) -> bytes:
        """Decrypt a message that was encrypted for this key pair. Raises ``BadSeal``."""
        try:
            box = Box(self._signing.to_curve25519_private_key(), PublicKey(sealed[:PUBLIC_SIZE_BYTES]))
            return bytes(box.decrypt(sealed[PUBLIC_SIZE_BYTES:]))
        except (CryptoError, ValueError, TypeError) as error:
            raise BadSeal("cannot decrypt the message: it is for another key or was modified in transit") from error

    @property
    def wireguard(self) -> bytes:
        """The 32-byte WireGuard private key. ``wireguard_public`` derives the matching public key."""
        return bytes(self._signing.to_curve25519_private_key())

    def channel(self, public: bytes) -> Channel:
        """Return an encrypted channel to the owner of the key ``public``. Raises ``BadSeal`` if the key is invalid."""
        try:
            return Channel(Box(self._signing.to_curve25519_private_key(), _sealing_key(public)))
        except (CryptoError, ValueError, TypeError) as error:
            raise BadSeal("cannot encrypt the message: invalid public key") from error


def is_signed(public: bytes, message: bytes, signature: bytes) -> bool:
    """Whether ``signature`` is a valid signature of ``message`` for the public key ``public``."""
    try:
        VerifyKey(public).verify(message, signature)
    except (CryptoError, ValueError, TypeError):
        return False
    return True


def seal(public: bytes, message: bytes, entropy: Callable[[int], bytes]) -> bytes:
    """Encrypt ``message`` anonymously for the owner of ``public``. Raises ``BadSeal`` if the key is invalid."""
    ephemeral = PrivateKey(entropy(PrivateKey.SIZE))
    try:
        box = Box(ephemeral, _sealing_key(public))
    except (CryptoError, ValueError, TypeError) as error:
        raise BadSeal("cannot encrypt the message: invalid public key") from error
    return bytes(ephemeral.public_key) + bytes(box.encrypt(message, entropy(Box.NONCE_SIZE)))


def seal_with_passphrase(passphrase: bytes, message: bytes, entropy: Callable[[int], bytes]) -> bytes:
    """Encrypt ``message`` with XSalsa20-Poly1305, under a key that Argon2id derives from ``passphrase``."""
    salt = entropy(_SALT_SIZE_BYTES)
    return salt + bytes(_passphrase_box(passphrase, salt).encrypt(message, entropy(Box.NONCE_SIZE)))


def open_with_passphrase(passphrase: bytes, sealed: bytes) -> bytes:
    """Decrypt the output of ``seal_with_passphrase``. Raises ``BadSeal``."""
    try:
        return bytes(_passphrase_box(passphrase, sealed[:_SALT_SIZE_BYTES]).decrypt(sealed[_SALT_SIZE_BYTES:]))
    except (CryptoError, ValueError, TypeError) as error:
        raise BadSeal("cannot decrypt the message: the passphrase is wrong or the message was modified") from error


def _passphrase_box(passphrase: bytes, salt: bytes) -> SecretBox:
    from nacl.pwhash import argon2id  # The agent needs neither module.
    from nacl.secret import SecretBox

    key = argon2id.kdf(SecretBox.KEY_SIZE, passphrase, salt, opslimit=_ARGON2_PASSES, memlimit=_ARGON2_MEMORY_BYTES)
    return SecretBox(key)


@lru_cache(_PEERS_REMEMBERED_MAX)
def wireguard_public(public: bytes) -> bytes:
    """Convert a node's public key to its WireGuard public key. Raises ``ValueError`` if the key is invalid."""
    try:
        return bytes(_sealing_key(public))
    except (CryptoError, TypeError) as error:
        raise ValueError("invalid Ed25519 public key") from error


def is_key(public: bytes) -> bool:
    """Whether ``public`` is a valid public key for encryption. Most 32-byte strings are not."""
    try:
        _sealing_key(public)
    except (CryptoError, ValueError, TypeError):
        return False
    return True


def _sealing_key(public: bytes) -> PublicKey:
    return VerifyKey(public).to_curve25519_public_key()


def node_id_of(public: bytes) -> NodeId:
    """Return the node id for a public key. The id is a hash of the key, so no other node can claim it."""
    return hashlib.sha256(public).digest()[:NODE_ID_SIZE_BYTES].hex()
