"""Signed entries of the trust ledger: CA rotations, node expulsions, operator grants and receivers of notifications.

A root CA signs each statement, and every node verifies it. A statement is msgpack ``[kind, field, ...]``. It is sent
and stored with the signing CA's public key and the signature, which also covers the cluster id.

A newer Gary may add kinds or fields. If the signature is valid, such a statement is stored and forwarded like any
other, so that ledgers stay equal, but has no effect here.
"""

from __future__ import annotations

import hashlib
from collections.abc import Sequence
from dataclasses import astuple, dataclass, field
from typing import Any, ClassVar, TypeGuard

import msgpack

from gary.core.access.trust.keys import PUBLIC_SIZE_BYTES, SIGNATURE_SIZE_BYTES, KeyPair, is_signed
from gary.model.errors import GaryError
from gary.model.identity import NodeId, is_node_id
from gary.model.preview_limits import PreviewLimits
from gary.model.roles import Role

ID_SIZE_BYTES = 16
CERTIFICATE_LENGTH_MAX = 4096
STATEMENT_SIZE_BYTES_MAX = 16 * 1024
URL_LENGTH_MAX = 2048
RETIREMENT_IDS_MAX = 400
"""How many statement and node IDs fit in one part of a retirement."""
_PURPOSE = b"gary statement 1\0"
UNREADABLE = (ValueError, TypeError, LookupError, OverflowError, RecursionError, msgpack.UnpackException)
"""The errors of decoding msgpack, and of reading fields that have another shape than expected."""
"""The exceptions that decoding an invalid statement can raise."""


class BadStatement(GaryError):
    """A ledger statement from a peer is malformed, or its signature does not match the CA that it names."""


@dataclass(frozen=True, slots=True)
class Root:
    """A root CA of the cluster. ``public`` verifies ledger statements, and ``certificate`` (PEM) TLS certificates."""

    public: bytes
    certificate: str

    @property
    def name(self) -> str:
        """The unique name of this CA in certificates."""
        return root_name(self.public)


@dataclass(frozen=True, slots=True)
class Rotation:
    """A statement that the CA ``root`` replaces the signing CA, which stays trusted until ``until_s`` (Unix time).

    ``cross_certificate`` is the new CA signed by the old one. ``is_urgent``: the old CA key may be stolen, so only
    nodes that are already in the cluster get certificates from the new CA.
    """

    root: Root
    cross_certificate: str
    until_s: int
    is_urgent: bool


@dataclass(frozen=True, slots=True)
class Expulsion:
    """A statement that permanently bans ``node``, named ``name``, from the cluster.

    ``by`` is the node that signed it. ``operator`` is the public key of the user who requested it, or empty if unknown.
    ``at_s`` is Unix time.
    """

    node: NodeId
    name: str
    by: NodeId
    operator: bytes
    at_s: int


@dataclass(frozen=True, slots=True)
class OperatorAdmission:
    """A statement that lets the operator with this public key manage nodes. It gives no access to applications."""

    operator: bytes
    by: NodeId
    at_s: int


@dataclass(frozen=True, slots=True)
class ClusterGrant:
    """A statement that gives the key ``operator`` a ``role`` for the cluster and all its applications.

    ``watchword`` is the operator's verification secret for the cluster. ``expires_s`` is Unix time, or 0 for never.
    ``nonce`` tells it from an equal grant that was revoked. ``name`` is that of the key, and is encoded only if set.
    """

    operator: bytes
    watchword: bytes
    role: Role
    expires_s: int
    by: NodeId
    at_s: int
    nonce: bytes
    name: str = ""


@dataclass(frozen=True, slots=True)
class PatternGrant:
    """A statement that lets ``operator`` create applications whose names fit ``pattern``, and manage only those.

    ``domains`` has the patterns of their domains. ``limits`` is None, and is not encoded, unless the admin has
    chosen some. For the other fields, see ``ClusterGrant``.
    """

    operator: bytes
    watchword: bytes
    pattern: str
    domains: tuple[str, ...]
    expires_s: int
    by: NodeId
    at_s: int
    nonce: bytes
    limits: PreviewLimits | None = None
    name: str = ""
    role: ClassVar[Role] = Role.DEPLOY


@dataclass(frozen=True, slots=True)
class Receiver:
    """A statement that nodes send their notifications, or else a heartbeat, to ``url``, which is a secret."""

    name: str
    url: str = field(repr=False)
    is_heartbeat: bool
    by: NodeId
    at_s: int
    nonce: bytes


@dataclass(frozen=True, slots=True)
class Revocation:
    """A statement that ends the admissions and grants of ``operator`` whose ``grant_id`` is in ``grants``, for ever.

    With an empty ``operator``, it ends receivers. If it lists the ``ban_id`` of ``operator``, it also ends the key's
    grants for applications, and all later ones.
    """

    operator: bytes
    grants: tuple[bytes, ...]
    by: NodeId
    at_s: int


@dataclass(frozen=True, slots=True)
class Retirement:
    """A statement by a new CA that from now on only it and its successors may sign. It is one of ``parts``.

    ``kept``: the IDs of the earlier statements that stay valid. ``members``: the nodes of the cluster at that time.
    ``key_holders``: those of them that may exchange a retired CA key for the new one.
    """

    part: int
    parts: int
    kept: tuple[bytes, ...]
    members: tuple[NodeId, ...]
    key_holders: tuple[NodeId, ...]


KeyGrant = OperatorAdmission | ClusterGrant | PatternGrant
Revocable = KeyGrant | Receiver
Statement = Rotation | Expulsion | Revocable | Revocation | Retirement


@dataclass(frozen=True, slots=True)
class Signed:
    """A ledger statement with its signed encoding ``raw``. ``statement`` is None if only a newer Gary can read it."""

    raw: bytes = field(repr=False)
    signer: bytes
    statement: Statement | None

    @property
    def id(self) -> bytes:
        return hashlib.sha256(self.raw).digest()[:ID_SIZE_BYTES]


def root_name(public: bytes) -> str:
    return f"gary root {public.hex()[:16]}"


def grant_id(statement: Revocable) -> bytes:
    """Return the ID by which a revocation names a grant. It stays the same if another CA signs the grant again."""
    return hashlib.sha256(msgpack.packb(_fields(statement))).digest()[:ID_SIZE_BYTES]


def ban_id(operator: bytes) -> bytes:
    """Return the ID by which a revocation names everything that the key ``operator`` was or will be granted."""
    return hashlib.sha256(msgpack.packb(["ban", operator])).digest()[:ID_SIZE_BYTES]


def is_ban(statement: Statement | None) -> TypeGuard[Revocation]:
    return isinstance(statement, Revocation) and ban_id(statement.operator) in statement.grants


def retirement(kept: Sequence[bytes], members: Sequence[NodeId], key_holders: Sequence[NodeId]) -> list[Retirement]:
    """Return a retirement in as many parts as the size limit of a statement requires."""
    parts = (len(kept) + len(members) + len(key_holders)) // RETIREMENT_IDS_MAX + 1
    return [
        Retirement(part, parts, tuple(kept[part::parts]), tuple(members[part::parts]), tuple(key_holders[part::parts]))
        for part in range(parts)
    ]


def sign(statement: Statement, root: KeyPair, cluster: bytes) -> Signed:
    """Encode ``statement`` and sign it with the CA key ``root``."""
    body: bytes = msgpack.packb(_fields(statement))
    raw: bytes = msgpack.packb([root.public, root.sign(_PURPOSE + cluster + body), body])
    return Signed(raw, root.public, statement)


def read(raw: bytes, cluster: bytes) -> Signed:
    """Decode a ledger statement and verify its signature against the key that it names. Raises ``BadStatement``."""
    try:
        if len(raw) > STATEMENT_SIZE_BYTES_MAX:
            raise ValueError(f"the statement is larger than {STATEMENT_SIZE_BYTES_MAX} bytes")
        signer, signature, body = msgpack.unpackb(raw)
        _sized(signer, PUBLIC_SIZE_BYTES)
        _sized(signature, SIGNATURE_SIZE_BYTES)
        signed = _PURPOSE + cluster + body
        if msgpack.packb([signer, signature, body]) != raw:
            raise ValueError("the statement's encoding is not canonical, which would give it a second id")
    except UNREADABLE as error:
        raise BadStatement(f"invalid statement in the trust ledger: {error}") from error
    if not is_signed(signer, signed, signature):
        raise BadStatement("the ledger statement has an invalid signature")
    return Signed(raw, signer, _statement(body))


def expels(raw: bytes, node: NodeId) -> bool:
    """Whether a statement expels ``node``. This checks no signature, so use it only for the node's own disk."""
    try:
        _, _, body = msgpack.unpackb(raw)
    except UNREADABLE:
        return False
    statement = _statement(body)
    return isinstance(statement, Expulsion) and statement.node == node


def _fields(statement: Statement) -> list[Any]:
    match statement:
        case Rotation(root, cross_certificate, until_s, is_urgent):
            return ["rotation", root.public, root.certificate, cross_certificate, until_s, is_urgent]
        case Expulsion(node, name, by, operator, at_s):
            return ["expulsion", node, name, by, operator, at_s]
        case OperatorAdmission(operator, by, at_s):
            return ["admission", operator, by, at_s]
        case ClusterGrant(operator, watchword, role, expires_s, by, at_s, nonce, name):
            return ["grant", operator, watchword, role.value, expires_s, by, at_s, nonce, *filter(None, [name])]
        case PatternGrant(operator, watchword, pattern, domains, expires_s, by, at_s, nonce, limits, name):
            chosen = filter(None, (limits and astuple(limits), name))
            return ["pattern", operator, watchword, pattern, domains, expires_s, by, at_s, nonce, *chosen]
        case Receiver(name, url, is_heartbeat, by, at_s, nonce):
            return ["receiver", name, url, is_heartbeat, by, at_s, nonce]
        case Revocation(operator, grants, by, at_s):
            return ["revocation", operator, grants, by, at_s]
        case Retirement(part, parts, kept, members, key_holders):
            return ["retirement", part, parts, kept, members, key_holders]


def _statement(body: bytes) -> Statement | None:
    try:
        return _known(msgpack.unpackb(body))
    except UNREADABLE:
        return None


def _known(fields: Any) -> Statement | None:
    match fields:
        case ["rotation", public, certificate, cross_certificate, until_s, is_urgent]:
            root = Root(_sized(public, PUBLIC_SIZE_BYTES), _text(certificate, CERTIFICATE_LENGTH_MAX))
            cross = _text(cross_certificate, CERTIFICATE_LENGTH_MAX)
            return Rotation(root, cross, _time(until_s), is_urgent is True)
        case ["expulsion", node, name, by, operator, at_s]:
            key = _sized(operator, PUBLIC_SIZE_BYTES) if operator else b""
            return Expulsion(_node(node), _text(name, 64), _node(by), key, _time(at_s))
        case ["admission", operator, by, at_s]:
            return OperatorAdmission(_sized(operator, PUBLIC_SIZE_BYTES), _node(by), _time(at_s))
        case ["grant", operator, bytes(watchword), role, expires_s, by, at_s, bytes(nonce), *more] if len(more) <= 1:
            key, name = _sized(operator, PUBLIC_SIZE_BYTES), _text(more[0], 64) if more else ""
            return ClusterGrant(key, watchword, Role(role), _time(expires_s), _node(by), _time(at_s), nonce, name)
        case ["pattern", operator, bytes(watchword), pattern, [*domains], expires_s, by, at_s, bytes(nonce), *more]:
            key, names = _sized(operator, PUBLIC_SIZE_BYTES), tuple(_text(domain, 253) for domain in domains)
            terms = _text(pattern, 63), names, _time(expires_s)
            name = _text(more.pop(), 64) if more and isinstance(more[-1], str) else ""
            return PatternGrant(key, watchword, *terms, _node(by), _time(at_s), nonce, _limits(more), name)
        case ["receiver", name, url, bool(is_heartbeat), by, at_s, bytes(nonce)]:
            return Receiver(_text(name, 64), _text(url, URL_LENGTH_MAX), is_heartbeat, _node(by), _time(at_s), nonce)
        case ["revocation", bytes(operator), [*grants], by, at_s]:
            ids = tuple(_sized(id, ID_SIZE_BYTES) for id in grants)
            return Revocation(operator and _sized(operator, PUBLIC_SIZE_BYTES), ids, _node(by), _time(at_s))
        case ["retirement", int(part), int(parts), [*kept], [*members], [*key_holders]] if 0 <= part < parts:
            ids = tuple(_sized(id, ID_SIZE_BYTES) for id in kept)
            return Retirement(part, parts, ids, tuple(map(_node, members)), tuple(map(_node, key_holders)))
    return None


def _limits(fields: list[Any]) -> PreviewLimits | None:
    match fields:
        case []:
            return None
        case [[int(containers), int(memory_mib), int(processes)]] if min(containers, memory_mib, processes) > 0:
            return PreviewLimits(containers, memory_mib, processes)
    raise TypeError("invalid statement field: expected three positive limits")


def _sized(value: Any, size: int) -> bytes:
    if not isinstance(value, bytes) or len(value) != size:
        raise TypeError(f"invalid key or signature: expected {size} bytes")
    return value


def _text(value: Any, length_max: int) -> str:
    if not isinstance(value, str) or len(value) > length_max:
        raise TypeError(f"invalid statement field: expected a string of at most {length_max} characters")
    return value


def _node(value: Any) -> NodeId:
    if not is_node_id(value):
        raise TypeError("invalid statement field: expected a node id")
    return str(value)


def _time(value: Any) -> int:
    if not isinstance(value, int) or isinstance(value, bool) or not 0 <= value < 2**40:
        raise TypeError("invalid statement field: expected a Unix time")
    return value
