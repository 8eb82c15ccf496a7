"""What nodes say to each other beyond membership: strict decoding of every message, in one place.

A message is msgpack: ``[kind, field, …]``. ``_KINDS``, at the end, has the number of each kind. Unknown kinds and
extra fields are ignored, so that a later version can add some. Anything else that does not fit is ``MalformedMessage``;
the caller counts it and goes on.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import msgpack

from gary.core.capabilities import Capabilities
from gary.core.deployments.placement import AvailableResources, Requirement
from gary.core.host_policy import Policy
from gary.errors import GaryError
from gary.identity import DeploymentId, NodeId, Slot, is_node_id
from gary.spec import Constraint, RuntimeName

LIST_LENGTH_MAX = 20_000


class MalformedMessage(GaryError):
    """The peer's mistake: bytes that are no message. State is as it was."""


@dataclass(frozen=True, slots=True)
class Sync:
    """A message of a document's exchange, between two that hold it in the same ``epoch``."""

    deployment: DeploymentId
    epoch: int
    body: bytes


@dataclass(frozen=True, slots=True)
class Behind:
    """The sender heard of a later epoch than its own, ``epoch``, and asks for that document."""

    deployment: DeploymentId
    epoch: int


@dataclass(frozen=True, slots=True)
class Snapshot:
    """The document of ``epoch`` as a whole, for a fellow that is behind."""

    deployment: DeploymentId
    epoch: int
    snapshot: bytes


@dataclass(frozen=True, slots=True)
class Gone:
    """The instances with these ``digests`` are removed. ``proofs`` show that the sender has seen their document."""

    deployment: DeploymentId
    digests: tuple[str, ...]
    proofs: tuple[bytes, ...] = ()


@dataclass(frozen=True, slots=True)
class CallForVolunteers:
    """Who can take replicas that need this? Names nothing but requirements."""

    id: int
    deployment: DeploymentId
    requirements: tuple[Requirement, ...]


@dataclass(frozen=True, slots=True)
class Offer:
    """What the answering node has room for."""

    id: int
    deployment: DeploymentId
    room: AvailableResources


@dataclass(frozen=True, slots=True)
class Invitation:
    """Take these slots (none: be a witness). ``snapshot``: the document; empty for a node that holds it."""

    id: int
    deployment: DeploymentId
    slots: tuple[Slot, ...]
    snapshot: bytes


@dataclass(frozen=True, slots=True)
class Acceptance:
    """The invited node's answer; its promises follow in the document. ``declined``: (slot, reason)."""

    id: int
    deployment: DeploymentId
    accepted: tuple[Slot, ...]
    declined: tuple[tuple[Slot, str], ...]


@dataclass(frozen=True, slots=True)
class ContactQuery:
    """When did you last hear from this node yourself, and is it gone in your view?"""

    id: int
    node: NodeId


@dataclass(frozen=True, slots=True)
class ContactAnswer:
    """``age_s`` below zero: not since this node started. ``is_missed``: it is not alive in this node's view."""

    id: int
    node: NodeId
    age_s: float
    is_missed: bool


@dataclass(frozen=True, slots=True)
class OrphanQuery:
    """Containers of this deployment run here, on these slots, and there is no document to say why. Without slots: it is
    a network that an application of the sender shares, and the sender asks to be let in.

    ``proofs`` show that the sender knows the instances to which the containers belong; see ``deployments.proofs``.
    """

    deployment: DeploymentId
    slots: tuple[Slot, ...]
    proofs: tuple[bytes, ...]


@dataclass(frozen=True, slots=True)
class Without:
    """The sender holds no such document, though the receiver takes it for a member: it has left, as far as it remembers
    (``has_left``), or its disk does not know of it.
    """

    deployment: DeploymentId
    has_left: bool


@dataclass(frozen=True, slots=True)
class Released:
    """These slots are kept elsewhere or no longer wanted: positive knowledge for whoever still runs them."""

    deployment: DeploymentId
    slots: tuple[Slot, ...]
    proofs: tuple[bytes, ...]


@dataclass(frozen=True, slots=True)
class Acquaintance:
    """The sender holds the document, as ``proofs`` show. ``asks``: the receiver is to prove the same."""

    deployment: DeploymentId
    proofs: tuple[bytes, ...]
    asks: bool


@dataclass(frozen=True, slots=True)
class Dismissed:
    """The receiver is no member any more: somebody stated so, or it did itself, in ``epoch`` with this ``counter``.

    ``proofs`` name the instances that the sender knows. Of another instance with the same name it says nothing.
    """

    deployment: DeploymentId
    epoch: int
    counter: int
    proofs: tuple[bytes, ...] = ()


@dataclass(frozen=True, slots=True)
class Request:
    """An operator's command (or a member's question) carried to a node that can answer it. ``body``: msgpack."""

    id: int
    operation: str
    body: bytes


@dataclass(frozen=True, slots=True)
class Response:
    """One item of an answer. ``sequence`` counts from 0; ``last`` ends it."""

    id: int
    sequence: int
    last: bool
    body: bytes


@dataclass(frozen=True, slots=True)
class Cancel:
    """Nobody listens to the answers to this request any more."""

    id: int


@dataclass(frozen=True, slots=True)
class More:
    """The asker has room for the items of the answer to this request whose ``sequence`` is below ``until``."""

    id: int
    until: int


@dataclass(frozen=True, slots=True)
class CertificateExchange:
    """A member's application for a certificate, or the answer to it; see ``gary.core.trust.join_request``."""

    body: bytes


@dataclass(frozen=True, slots=True)
class CompareLedger:
    """The sender holds the statements with these ``ids``: the receiver sends it the others.

    If the receiver lacks some, it says so with a ``CompareLedger`` of its own, which ``is_answer``.
    """

    ids: tuple[bytes, ...]
    is_answer: bool


@dataclass(frozen=True, slots=True)
class LedgerStatements:
    """Statements of the cluster, as they travel."""

    statements: tuple[bytes, ...]


@dataclass(frozen=True, slots=True)
class Entrust:
    """The sender is about to publish ``rotation``, a statement that names a new root. The receiver is to keep that
    root's secret half as well. ``secret``: that half, sealed to the receiver.
    """

    rotation: bytes
    secret: bytes


@dataclass(frozen=True, slots=True)
class Entrusted:
    """The sender has the secret half of the root with this public key on its disk."""

    root: bytes


@dataclass(frozen=True, slots=True)
class TooOld:
    """The receiver's Gary cannot read this document, which takes one that reads ``format``."""

    deployment: DeploymentId
    format: int


Message = (
    Sync
    | Gone
    | CallForVolunteers
    | Offer
    | Invitation
    | Acceptance
    | ContactQuery
    | ContactAnswer
    | OrphanQuery
    | Released
    | Acquaintance
    | Dismissed
    | Without
    | Request
    | Response
    | Cancel
    | More
    | Behind
    | Snapshot
    | CertificateExchange
    | CompareLedger
    | LedgerStatements
    | Entrust
    | Entrusted
    | TooOld
)


def encode(message: Message) -> bytes:
    fields: list[Any] = [_NUMBERS[type(message)]]
    match message:
        case CallForVolunteers(id, deployment, requirements):
            fields += [id, deployment, [_requirement_fields(needed) for needed in requirements]]
        case Offer(id, deployment, room):
            fields += [id, deployment, room_fields(room)]
        case _:
            fields += [getattr(message, name) for name in message.__dataclass_fields__]
    packed: bytes = msgpack.packb(fields)
    return packed


def decode(payload: bytes) -> Message | None:
    """The message in ``payload``; None for a kind that this version does not know. Raises ``MalformedMessage``."""
    try:
        fields = msgpack.unpackb(payload, strict_map_key=True, use_list=True)
        if not isinstance(fields, list) or not fields or not isinstance(fields[0], int):
            raise MalformedMessage("not a message")
        number, *values = fields
        if number not in _KINDS:
            return None
        kind, readers = _KINDS[number]
        return kind(*(read(value) for read, value in zip(readers, values, strict=False)))
    except (ValueError, TypeError, LookupError, OverflowError, RecursionError, msgpack.UnpackException) as error:
        raise MalformedMessage(f"{type(error).__name__}: {error}") from error


def _requirement_fields(needed: Requirement) -> list[Any]:
    return [
        needed.runtime.value,
        needed.cpus,
        needed.memory_bytes,
        [list(port) for port in needed.ports],
        [[constraint.attribute, constraint.equal, constraint.value] for constraint in needed.constraints],
    ]


def _requirement(fields: Any) -> Requirement:
    runtime, cpus, memory, ports, constraints = _list(fields)[:5]
    return Requirement(
        RuntimeName(runtime),
        _real(cpus),
        _number(memory),
        tuple((_number(port), _text(protocol)) for port, protocol in _list(ports)),
        tuple(
            Constraint(_text(attribute), equal is True, _text(value)) for attribute, equal, value in _list(constraints)
        ),
    )


def room_fields(room: AvailableResources) -> list[Any]:
    """A node's room as msgpack takes it; also the larger part of its advertisement."""
    return [
        room.node,
        room.name,
        dict(sorted(room.labels.items())),
        list(room.runtimes),
        room.free_cpus,
        room.free_memory_bytes,
        room.free_containers,
        [list(port) for port in sorted(room.ports)],
        room.accepting,
        *_later_room_fields(room.abilities, room.policy),
    ]


def _later_room_fields(abilities: Capabilities, policy: Policy) -> list[Any]:
    """Those that Gary 0.1 does not know, without the empty ones at their end."""
    fields: list[Any] = [
        abilities.platform,
        list(abilities.runtimes),
        abilities.has_gpus,
        [list(label) for label in abilities.labels],
        *map(list, (abilities.emulates, policy.declines, policy.bind_dirs, policy.sockets)),
    ]
    while fields and not fields[-1]:
        fields.pop()
    return fields


def _capabilities(fields: list[Any]) -> Capabilities:
    readers: tuple[_Reader, ...] = (_text, _texts, _flag, _pairs, _texts)
    return Capabilities(*(read(value) for read, value in zip(readers, fields, strict=False)))


def room_from(fields: Any) -> AvailableResources:
    node, name, labels, runtimes, cpus, memory, containers, ports, accepting = _list(fields)[:9]
    if not isinstance(labels, dict) or len(labels) > 1000:
        raise TypeError("labels")
    return AvailableResources(
        node=_id(node),
        name=_text(name),
        labels={_text(key): _text(value) for key, value in labels.items()},
        runtimes=_texts(runtimes),
        free_cpus=_real(cpus),
        free_memory_bytes=_signed(memory),
        free_containers=_signed(containers),
        ports=frozenset((_number(port), _text(protocol)) for port, protocol in _list(ports)),
        accepting=accepting is True,
        abilities=_capabilities(fields[9:14]),
        policy=Policy(*map(_texts, fields[14:17])),
    )


def _id(value: Any) -> str:
    if not is_node_id(value):
        raise ValueError("not an id")
    return str(value)


def _text(value: Any) -> str:
    if not isinstance(value, str) or len(value) > 4096:
        raise TypeError("not a text")
    return value


def bytes_from(value: Any) -> bytes:
    """``value`` if it is bytes; raises ``TypeError``."""
    if not isinstance(value, bytes):
        raise TypeError("not bytes")
    return value


def _list(value: Any) -> list[Any]:
    if not isinstance(value, list) or len(value) > LIST_LENGTH_MAX:
        raise TypeError("not a list")
    return value


def _all_bytes(value: Any) -> tuple[bytes, ...]:
    return tuple(bytes_from(one) for one in _list(value))


def _texts(value: Any) -> tuple[str, ...]:
    return tuple(_text(one) for one in _list(value))


def _signed(value: Any) -> int:
    if not isinstance(value, int) or isinstance(value, bool) or abs(value) >= 2**63:
        raise TypeError("not a number")
    return value


def _number(value: Any) -> int:
    if _signed(value) < 0:
        raise TypeError("not a count")
    return int(value)


def _flag(value: Any) -> bool:
    if not isinstance(value, bool):
        raise TypeError("not true or false")
    return value


def _real(value: Any) -> float:
    if isinstance(value, bool) or not isinstance(value, int | float) or not -1e18 < value < 1e18:
        raise TypeError("not a real number")
    return float(value)


def _is_true(value: Any) -> bool:
    """A flag for which anything but true means false."""
    return value is True


def _requirements(value: Any) -> tuple[Requirement, ...]:
    return tuple(_requirement(one) for one in _list(value))


def _pairs(value: Any) -> tuple[tuple[str, str], ...]:
    return tuple((_text(first), _text(second)) for first, second in _list(value))


_Reader = Callable[[Any], Any]
"""Makes a field of what msgpack has read; raises for anything that does not fit."""
_KINDS: dict[int, tuple[type[Message], tuple[_Reader, ...]]] = {
    1: (Sync, (_id, _number, bytes_from)),
    2: (Gone, (_id, _texts, _all_bytes)),
    3: (CallForVolunteers, (_number, _id, _requirements)),
    4: (Offer, (_number, _id, room_from)),
    5: (Invitation, (_number, _id, _texts, bytes_from)),
    6: (Acceptance, (_number, _id, _texts, _pairs)),
    7: (ContactQuery, (_number, _id)),
    8: (ContactAnswer, (_number, _id, _real, _flag)),
    9: (OrphanQuery, (_id, _texts, _all_bytes)),
    10: (Released, (_id, _texts, _all_bytes)),
    11: (Request, (_number, _text, bytes_from)),
    12: (Response, (_number, _number, _is_true, bytes_from)),
    13: (Cancel, (_number,)),
    14: (Behind, (_id, _number)),
    15: (Snapshot, (_id, _number, bytes_from)),
    16: (CertificateExchange, (bytes_from,)),
    17: (CompareLedger, (_all_bytes, _is_true)),
    18: (LedgerStatements, (_all_bytes,)),
    19: (Acquaintance, (_id, _all_bytes, _is_true)),
    20: (Dismissed, (_id, _number, _number, _all_bytes)),
    21: (Without, (_id, _is_true)),
    22: (Entrust, (bytes_from, bytes_from)),
    23: (Entrusted, (bytes_from,)),
    24: (TooOld, (_id, _number)),
    25: (More, (_number, _number)),
}
"""Every kind by its number on the wire, with what reads its fields, in their order.

A field that an earlier version leaves out has a default in its class.
"""
_NUMBERS = {kind: number for number, (kind, _) in _KINDS.items()}
