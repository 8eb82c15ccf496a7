"""An application for a certificate, and its answer: an approval or a rejection.

A guest sends one to join the cluster, and a member to get a certificate of the cluster's present root. The applicant
names the key that it will use for TLS. A signature shows that this key belongs to the node that the applicant says it
is. All that a guest has shown before, by its certificate, is that it holds an invitation.

Decoding is strict. A later version only adds fields.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from dataclasses import dataclass, field
from typing import Any

import msgpack

from gary.core.trust.keys import PUBLIC_SIZE_BYTES, BadSeal, KeyPair, is_key, is_signed, node_id_of, seal
from gary.core.trust.statements import CERTIFICATE_LENGTH_MAX, Root
from gary.errors import GaryError
from gary.identity import NodeId

VERSION = 1
TLS_PUBLIC_SIZE_BYTES_MAX = 512
STATEMENTS_MAX = 4096
REASON_LENGTH_MAX = 300
_PURPOSE = b"gary certificate 1\0"
_PROOF = b"gary voucher 1\0"


class InvalidJoinRequest(GaryError):
    """The peer's mistake: bytes that are neither an application nor an answer to one."""


@dataclass(frozen=True, slots=True)
class JoinRequest:
    """``public``: the node's own key. ``tls_public`` (DER): the key to be certified. ``signature``: of the first for
    the second. ``name``: what its operator calls the node.

    ``vouches``: the node wants to hold the root's secret half. A member gets it if it holds the secret of a former
    root, ``vouched``, and shows so by ``proof``.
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
    def is_genuine(self) -> bool:
        """The node's own key has signed for the key that is to be certified."""
        return is_signed(self.public, _PURPOSE + self.tls_public, self.signature)

    def has_vouched(self, roots: Collection[bytes]) -> bool:
        """The node has shown that it holds the secret half of one of ``roots``."""
        return self.vouched in roots and is_signed(self.vouched, _PROOF + self.public, self.proof)


@dataclass(frozen=True, slots=True)
class Approval:
    """What makes the applicant a node of the cluster. ``certificate``: PEM, followed by those that lead from
    ``issuer``, the key of the root that signed it, to the founding root. ``root_secret``: sealed to the node, or empty.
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
    """Why not, in words for whoever holds the invitation. ``others_may``: the node that answers does not vouch for the
    cluster, so another one may approve.
    """

    reason: str
    others_may: bool = False


Decision = Approval | Rejection


def apply(key: KeyPair, tls_public: bytes, name: str, *, vouches: bool, vouched: KeyPair | None = None) -> JoinRequest:
    """The application of the node that owns ``key``. ``vouched``: a former root whose secret the node has."""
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
    """The first bytes of an answer to the application of ``node``."""
    return bytes.fromhex(node)


def seal_answer(answer: Decision, public: bytes, entropy: Callable[[int], bytes]) -> bytes:
    """``answer`` for the applicant that owns ``public``. Others who hold the same invitation cannot read it."""
    return addressee(node_id_of(public)) + seal(public, encode(answer), entropy)


def open_answer(frame: bytes, key: KeyPair) -> JoinRequest | Decision:
    """What was sealed to the applicant that owns ``key``. Raises ``InvalidJoinRequest``."""
    start = len(addressee(node_id_of(key.public)))
    try:
        return decode(key.open(frame[start:]))
    except BadSeal as error:
        raise InvalidJoinRequest(str(error)) from error


def decode(data: bytes) -> JoinRequest | Decision:
    """The inverse of ``encode``. Raises ``InvalidJoinRequest``."""
    try:
        fields = msgpack.unpackb(data, max_array_len=STATEMENTS_MAX, max_map_len=0)
        if not isinstance(fields, list) or fields[0] != VERSION:
            raise InvalidJoinRequest("of another version of Gary")
        return _message(fields[1:])
    except (ValueError, TypeError, LookupError, OverflowError, RecursionError, msgpack.UnpackException) as error:
        raise InvalidJoinRequest(f"not a word that is said at a door: {error}") from error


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
            is_whole = (
                (len(cluster), len(secret), len(public), len(issuer)) == (16, 32, PUBLIC_SIZE_BYTES, PUBLIC_SIZE_BYTES)
                and len(root_certificate) <= CERTIFICATE_LENGTH_MAX
                and all(isinstance(statement, bytes) for statement in statements)
            )
            if is_whole:
                founding = Root(public, root_certificate)
                return Approval(cluster, secret, founding, tuple(statements), issuer, certificate, root_secret)
        case ["reject", str(reason), bool(others_may), *_]:
            return Rejection(reason[:REASON_LENGTH_MAX], others_may)
    raise ValueError("a field is of the wrong kind")
