"""Encode and decode a node's request for a certificate, and the response: an approval or a rejection.

A new node sends the request to join the cluster. A node in the cluster sends it to get a certificate from the current
root CA. The request contains the node's TLS public key, and a signature that binds this key to the node's identity. A
joining node's temporary certificate proves only that it holds an invitation.

Decoding is strict. Later versions may only add fields.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from dataclasses import dataclass, field
from typing import Any

import msgpack

from gary.core.access.trust.keys import PUBLIC_SIZE_BYTES, BadSeal, KeyPair, is_key, is_signed, node_id_of, seal
from gary.core.access.trust.ledger_entries import CERTIFICATE_LENGTH_MAX, UNREADABLE, Root
from gary.model.errors import GaryError
from gary.model.identity import NodeId

VERSION = 1
TLS_PUBLIC_SIZE_BYTES_MAX = 512
STATEMENTS_MAX = 4096
REASON_LENGTH_MAX = 300
_PURPOSE = b"gary certificate 1\0"
_PROOF = b"gary voucher 1\0"


class InvalidJoinRequest(GaryError):
    """A peer sent bytes that are neither a valid join request nor a valid response to one."""


@dataclass(frozen=True, slots=True)
class JoinRequest:
    """A node's request for a TLS certificate, sent to join a cluster or after a CA rotation.

    ``public``: the node's identity key. ``tls_public`` (DER): the key to certify. ``signature``: made with the first
    key over the second. ``name``: the node's display name.

    ``vouches``: the node wants the CA key. A node that is already in the cluster gets it if ``proof`` shows that it
    holds the key of the previous CA ``vouched``.
    """

    public: bytes
    tls_public: bytes
    signature: bytes
    vouches: bool
    name: str
    vouched: bytes = b""
    proof: bytes = b""

    @property
    def node(self) -> NodeId:
        return node_id_of(self.public)

    @property
    def is_signed_by_node(self) -> bool:
        """Whether the TLS key in the request is signed with the requesting node's identity key."""
        return is_signed(self.public, _PURPOSE + self.tls_public, self.signature)

    def holds_ca_key_of(self, roots: Collection[bytes]) -> bool:
        """Whether the requesting node has proved that it holds the private key of one of the CAs in ``roots``."""
        return self.vouched in roots and is_signed(self.vouched, _PROOF + self.public, self.proof)


@dataclass(frozen=True, slots=True)
class Approval:
    """The response that admits a node to the cluster, with its certificate and the cluster's trust data.

    ``certificate`` is a PEM chain that leads through ``issuer``, the signing CA's public key, to the cluster's first
    CA. ``root_secret`` is the CA key encrypted for the node, or empty.
    """

    cluster: bytes
    secret: bytes = field(repr=False)
    founding: Root
    statements: tuple[bytes, ...]
    issuer: bytes
    certificate: str
    root_secret: bytes


@dataclass(frozen=True, slots=True)
class Rejection:
    """The response that refuses a join or certificate request, with a ``reason`` for the user.

    ``others_may``: the responding node lacks the CA key, so another node may still approve the request.
    """

    reason: str
    others_may: bool = False


Decision = Approval | Rejection


def create_join_request(
    key: KeyPair, tls_public: bytes, name: str, *, vouches: bool, vouched: KeyPair | None = None
) -> JoinRequest:
    """Create a signed certificate request for the node that owns ``key``. ``vouched``: its previous CA key."""
    shown = (b"", b"") if vouched is None else (vouched.public, vouched.sign(_PROOF + key.public))
    return JoinRequest(key.public, tls_public, key.sign(_PURPOSE + tls_public), vouches, name, *shown)


def encode(message: JoinRequest | Decision) -> bytes:
    match message:
        case JoinRequest(public, tls_public, signature, vouches, name, vouched, proof):
            fields: list[Any] = [VERSION, "apply", public, tls_public, signature, vouches, name, vouched, proof]
        case Approval(cluster, secret, founding, statements, issuer, certificate, root_secret):
            root = [founding.public, founding.certificate]
            fields = [VERSION, "admit", cluster, secret, root, list(statements), issuer, certificate, root_secret]
        case Rejection(reason, others_may):
            fields = [VERSION, "reject", reason[:REASON_LENGTH_MAX], others_may]
    packed: bytes = msgpack.packb(fields)
    return packed


def addressee(node: NodeId) -> bytes:
    """Return the prefix that marks the response to the join request of ``node``."""
    return bytes.fromhex(node)


def seal_answer(answer: Decision, public: bytes, entropy: Callable[[int], bytes]) -> bytes:
    """Encrypt a join response for the key ``public``, so that other holders of the same invitation cannot read it."""
    return addressee(node_id_of(public)) + seal(public, encode(answer), entropy)


def open_answer(frame: bytes, key: KeyPair) -> JoinRequest | Decision:
    """Decrypt and decode a join response with this node's ``key``. Raises ``InvalidJoinRequest``."""
    start = len(addressee(node_id_of(key.public)))
    try:
        return decode(key.open(frame[start:]))
    except BadSeal as error:
        raise InvalidJoinRequest(str(error)) from error


def decode(data: bytes) -> JoinRequest | Decision:
    """Decode a join request or its response. Raises ``InvalidJoinRequest``."""
    try:
        fields = msgpack.unpackb(data, max_array_len=STATEMENTS_MAX, max_map_len=0)
        if not isinstance(fields, list) or fields[0] != VERSION:
            raise InvalidJoinRequest("the join message comes from an incompatible version of Gary")
        return _message(fields[1:])
    except UNREADABLE as error:
        raise InvalidJoinRequest(f"invalid join message: {error}") from error


def _message(fields: list[Any]) -> JoinRequest | Decision:
    match fields:
        case [
            "apply",
            bytes(public),
            bytes(tls),
            bytes(signature),
            bool(vouches),
            str(name),
            bytes(vouched),
            bytes(proof),
            *_,
        ]:
            if is_key(public) and len(tls) <= TLS_PUBLIC_SIZE_BYTES_MAX and len(name) <= 64:
                return JoinRequest(public, tls, signature, vouches, name, vouched, proof)
        case [
            "admit",
            bytes(cluster),
            bytes(secret),
            [bytes(public), str(root_certificate)],
            list(statements),
            bytes(issuer),
            str(certificate),
            bytes(root_secret),
            *_,
        ]:
            is_valid = (
                (len(cluster), len(secret), len(public), len(issuer)) == (16, 32, PUBLIC_SIZE_BYTES, PUBLIC_SIZE_BYTES)
                and len(root_certificate) <= CERTIFICATE_LENGTH_MAX
                and all(isinstance(statement, bytes) for statement in statements)
            )
            if is_valid:
                founding = Root(public, root_certificate)
                return Approval(cluster, secret, founding, tuple(statements), issuer, certificate, root_secret)
        case ["reject", str(reason), bool(others_may), *_]:
            return Rejection(reason[:REASON_LENGTH_MAX], others_may)
    raise ValueError("a field has the wrong type or size")
