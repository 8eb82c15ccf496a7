"""The messages between agents, apart from the membership protocol, with their encoding and strict decoding.

A message is msgpack: ``[kind, field, …]``. ``_KINDS``, at the end, has the number of each kind. Unknown kinds and extra
fields are ignored, so that later versions can add them. Any other invalid input raises ``MalformedMessage``, which the
caller counts and otherwise ignores.

The number on the wire also has the sender's data format, so a node of another format knows no such kind. Neither side
can then misread the other, even before it has the other's profile. Only ``_OF_EVERY_FORMAT`` crosses that border.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import cache, lru_cache
from ipaddress import ip_network
from typing import Any

import msgpack

from gary.core.host.capabilities import Capabilities
from gary.core.host.host_policy import Policy
from gary.core.host.memory_room import MemoryRoom
from gary.core.host.resources import AvailableResources, Requirement
from gary.core.io.journal_entries import Marks, Rows, checked_marks, checked_rows
from gary.model import formats
from gary.model.errors import GaryError
from gary.model.identity import DeploymentId, NodeId, Slot, is_node_id
from gary.spec import Constraint, RuntimeName

LIST_LENGTH_MAX = 20_000


class MalformedMessage(GaryError):
    """A peer sent bytes that are not a valid message. No state has changed."""


@dataclass(frozen=True, slots=True)
class Sync:
    """Message that replicates changes to a deployment's document between two nodes in the same compaction ``epoch``."""

    deployment: DeploymentId
    epoch: int
    body: bytes


@dataclass(frozen=True, slots=True)
class Behind:
    """Message that requests a deployment's newer document, because the sender's ``epoch`` is out of date."""

    deployment: DeploymentId
    epoch: int


@dataclass(frozen=True, slots=True)
class Snapshot:
    """Message with a full copy of a deployment's document, for a member that missed the compaction to ``epoch``."""

    deployment: DeploymentId
    epoch: int
    snapshot: bytes


@dataclass(frozen=True, slots=True)
class Gone:
    """Message that a deployment was removed.

    ``digests`` are hashes of the removed instances. ``proofs`` show that the sender has seen their document.
    ``received``: see ``State.received_by_remover``.
    """

    deployment: DeploymentId
    digests: tuple[str, ...]
    proofs: tuple[bytes, ...] = ()
    received: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class CallForVolunteers:
    """Message that asks a node whether it can run replicas. It reveals only their resource requirements."""

    id: int
    deployment: DeploymentId
    requirements: tuple[Requirement, ...]


@dataclass(frozen=True, slots=True)
class Offer:
    """Response to ``CallForVolunteers``, with the sender's free resources."""

    id: int
    deployment: DeploymentId
    room: AvailableResources


@dataclass(frozen=True, slots=True)
class Invitation:
    """Message that asks a node to run the replicas ``slots``, or, without slots, only to store the deployment's state.

    ``snapshot`` is the deployment's document. It is empty if the receiver already has it.
    """

    id: int
    deployment: DeploymentId
    slots: tuple[Slot, ...]
    snapshot: bytes


@dataclass(frozen=True, slots=True)
class Acceptance:
    """Response to an ``Invitation``, listing the replicas that the node accepts and declines.

    ``declined`` has (slot, reason) pairs. The node's promises follow in the document.
    """

    id: int
    deployment: DeploymentId
    accepted: tuple[Slot, ...]
    declined: tuple[tuple[Slot, str], ...]


@dataclass(frozen=True, slots=True)
class ContactQuery:
    """Message that asks a peer when it last had direct contact with ``node``, and whether it considers it down."""

    id: int
    node: NodeId


@dataclass(frozen=True, slots=True)
class ContactAnswer:
    """Response to ``ContactQuery``: how long ago the sender last had contact with ``node``.

    ``age_s`` is negative if there was no contact since the sender started. ``is_missed``: the sender considers it down.
    """

    id: int
    node: NodeId
    age_s: float
    is_missed: bool


@dataclass(frozen=True, slots=True)
class AddressClients:
    """Message with the TCP connections to a floating address, from a member whose agent has the ``boot_epoch``."""

    deployment: DeploymentId
    address: str
    boot_epoch: int
    clients: bytes


@dataclass(frozen=True, slots=True)
class OrphanQuery:
    """Message that asks whether containers that the sender runs without their deployment's document are still wanted.

    Without ``slots``, it instead requests access to a shared network that one of the sender's applications uses.
    ``proofs`` show that the sender knows the containers' instances; see ``deployments.membership_proofs``.
    """

    deployment: DeploymentId
    slots: tuple[Slot, ...]
    proofs: tuple[bytes, ...]


@dataclass(frozen=True, slots=True)
class Without:
    """Message that the sender does not have this deployment, although the receiver treats it as a member.

    ``has_left`` is true if the sender remembers leaving. Otherwise its disk has no record of the deployment.
    """

    deployment: DeploymentId
    has_left: bool


@dataclass(frozen=True, slots=True)
class Released:
    """Response to ``OrphanQuery``: these replicas run elsewhere or are unwanted, so the receiver may stop them."""

    deployment: DeploymentId
    slots: tuple[Slot, ...]
    proofs: tuple[bytes, ...]


@dataclass(frozen=True, slots=True)
class Acquaintance:
    """Message that proves that the sender has a deployment's document. ``asks`` requests the same proof in return."""

    deployment: DeploymentId
    proofs: tuple[bytes, ...]
    asks: bool


@dataclass(frozen=True, slots=True)
class Dismissed:
    """Message that the receiver is no longer a member of the deployment.

    The receiver or another member recorded this in ``epoch`` with ``counter``. ``proofs`` identify the instances that
    the sender knows. The message does not apply to other instances with the same name. ``changed_at_s`` is the Unix
    time of the sender's newest generation.
    """

    deployment: DeploymentId
    epoch: int
    counter: int
    proofs: tuple[bytes, ...] = ()
    changed_at_s: int = 0


@dataclass(frozen=True, slots=True)
class Request:
    """Message with an operator's command or a member's query for another node to handle. ``body`` is msgpack."""

    id: int
    operation: str
    body: bytes


@dataclass(frozen=True, slots=True)
class Response:
    """One item of the response to a ``Request``. ``sequence`` counts from 0, and ``last`` marks the final item."""

    id: int
    sequence: int
    last: bool
    body: bytes


@dataclass(frozen=True, slots=True)
class Cancel:
    """Message that cancels the request ``id``, because the sender no longer waits for its response."""

    id: int


@dataclass(frozen=True, slots=True)
class More:
    """Flow control message: the requester can accept response items whose ``sequence`` is below ``until``."""

    id: int
    until: int


@dataclass(frozen=True, slots=True)
class CertificateExchange:
    """Message with a node's request for a new certificate, or the response; see ``access.trust.join_request``."""

    body: bytes


@dataclass(frozen=True, slots=True)
class CompareLedger:
    """Message that lists the ids in the sender's trust ledger, so that the receiver can send the missing statements.

    If the receiver lacks statements itself, it replies with its own ``CompareLedger``, with ``is_answer`` set.
    """

    ids: tuple[bytes, ...]
    is_answer: bool


@dataclass(frozen=True, slots=True)
class LedgerStatements:
    """Message with signed, serialized statements of the trust ledger, such as CA rotations and node expulsions."""

    statements: tuple[bytes, ...]


@dataclass(frozen=True, slots=True)
class Entrust:
    """Message that asks the receiver to store a copy of a new CA key before the sender publishes the CA rotation.

    ``rotation`` is the statement that will announce the new CA. Each of ``copies`` is the key, encrypted for an
    earlier CA and then for the receiver, after the public key of that CA.
    """

    rotation: bytes
    copies: tuple[bytes, ...]


@dataclass(frozen=True, slots=True)
class Entrusted:
    """Response to ``Entrust``: the sender has saved the private key of the CA whose public key is ``root``.

    ``proof`` is that key's signature of the sender's ID.
    """

    root: bytes
    proof: bytes = b""


@dataclass(frozen=True, slots=True)
class GroupReport:
    """Message of the protocol of a replicated group. ``failover.records`` encodes and decodes ``report``."""

    deployment: DeploymentId
    group: str
    report: list[Any]


@dataclass(frozen=True, slots=True)
class GroupReports:
    """Several reports for one node, in their order."""

    reports: tuple[GroupReport, ...]


@dataclass(frozen=True, slots=True)
class JournalEntries:
    """Message with the ``rows`` of each stream of a journal that are above ``after`` and up to ``upto``.

    ``deployment`` is empty for the cluster's journal. The answer is ``JournalMarks``.
    """

    deployment: str
    after: Marks
    upto: Marks
    rows: Rows


@dataclass(frozen=True, slots=True)
class JournalMarks:
    """Message that says how far the sender has some streams of a journal, or with ``is_whole`` all that it has."""

    deployment: str
    marks: Marks
    is_whole: bool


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
    | GroupReport
    | GroupReports
    | AddressClients
    | JournalEntries
    | JournalMarks
)


def encode(message: Message, format: int = formats.READS) -> bytes:
    fields: list[Any] = [_numbers(format)[type(message)]]
    match message:
        case CallForVolunteers(id, deployment, requirements):
            fields += [id, deployment, [_requirement_fields(needed) for needed in requirements]]
        case Offer(id, deployment, room):
            fields += [id, deployment, encode_resources(room)]
        case GroupReports(reports):
            fields.append([[each.deployment, each.group, each.report] for each in reports])
        case _:
            fields += [getattr(message, name) for name in message.__dataclass_fields__]
    packed: bytes = msgpack.packb(fields)
    return packed


def decode(payload: bytes, format: int = formats.READS) -> Message | None:
    """Decode a message, or return None if its kind is unknown in ``format``. Raises ``MalformedMessage``."""
    try:
        fields = msgpack.unpackb(payload, strict_map_key=True, use_list=True)
        if not isinstance(fields, list) or not fields or not isinstance(fields[0], int):
            raise MalformedMessage("invalid message: expected a list that starts with the message kind")
        number, *values = fields
        kind, readers = _KINDS.get(number % _KINDS_MAX, (None, ()))
        if kind is None or _numbers(format)[kind] != number:
            return None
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


def encode_resources(room: AvailableResources) -> list[Any]:
    """Convert a node's free resources to a list for msgpack. Used in offers and advertisements."""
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
        *_later_room_fields(room.abilities, room.policy, room.memory),
    ]


def _later_room_fields(abilities: Capabilities, policy: Policy, memory: MemoryRoom | None) -> list[Any]:
    """Return the resource fields that may be left out, without trailing empty ones."""
    fields: list[Any] = [
        abilities.platform,
        list(abilities.runtimes),
        abilities.has_gpus,
        [list(label) for label in abilities.labels],
        *map(list, (abilities.emulates, policy.declines, policy.bind_dirs, policy.sockets, policy.allowed_resources)),
        list(abilities.subnets),
        memory and [memory.total_bytes, memory.free_bytes, memory.guessed_bytes, memory.free_swap_bytes],
        list(abilities.api_version) if any(abilities.api_version) else [],
        list(map(str, abilities.network_limits)),
    ]
    while fields and not fields[-1]:
        fields.pop()
    return fields


def _capabilities(fields: list[Any]) -> Capabilities:
    readers: tuple[_Reader, ...] = (_text, _texts, _flag, _pairs, _texts, _subnets, _api_version, _texts)
    return Capabilities(*(read(value) for read, value in zip(readers, fields, strict=False)))


def _api_version(value: Any) -> tuple[int, int]:
    major, minor = _list(value) or (0, 0)
    return _number(major), _number(minor)


def _subnets(value: Any) -> tuple[str, ...]:
    return tuple(str(ip_network(text)) for text in _texts(value))


@lru_cache(32)
def _shared(value: Capabilities | Policy) -> Any:
    """Most nodes have equal values. One object for all of them takes less memory, and is compared by its identity."""
    return value


def decode_resources(fields: Any) -> AvailableResources:
    node, name, labels, runtimes, cpus, memory, containers, ports, accepting = _list(fields)[:9]
    if not isinstance(labels, dict) or len(labels) > 1000:
        raise TypeError("invalid node labels: expected a map of at most 1000 entries")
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
        abilities=_shared(_capabilities(fields[9:14] + fields[18:19] + fields[20:22])),
        policy=_shared(Policy(*map(_texts, fields[14:18]))),
        memory=MemoryRoom(*map(_signed, _list(fields[19])[:4])) if any(fields[19:20]) else None,
    )


def _id(value: Any) -> str:
    if not is_node_id(value):
        raise ValueError("invalid message field: expected a node or deployment id")
    return str(value)


def _text(value: Any) -> str:
    if not isinstance(value, str) or len(value) > 4096:
        raise TypeError("invalid message field: expected a string of at most 4096 characters")
    return value


def bytes_from(value: Any) -> bytes:
    """Return ``value`` if it is bytes, otherwise raise ``TypeError``."""
    if not isinstance(value, bytes):
        raise TypeError("invalid message field: expected bytes")
    return value


def _list(value: Any) -> list[Any]:
    if not isinstance(value, list) or len(value) > LIST_LENGTH_MAX:
        raise TypeError(f"invalid message field: expected a list of at most {LIST_LENGTH_MAX} items")
    return value


def _all_bytes(value: Any) -> tuple[bytes, ...]:
    return tuple(bytes_from(item) for item in _list(value))


def _texts(value: Any) -> tuple[str, ...]:
    return tuple(_text(item) for item in _list(value))


def _signed(value: Any) -> int:
    if not isinstance(value, int) or isinstance(value, bool) or abs(value) >= 2**63:
        raise TypeError("invalid message field: expected a 64-bit integer")
    return value


def _number(value: Any) -> int:
    if _signed(value) < 0:
        raise TypeError("invalid message field: expected a non-negative integer")
    return int(value)


def _flag(value: Any) -> bool:
    if not isinstance(value, bool):
        raise TypeError("invalid message field: expected a boolean")
    return value


def _real(value: Any) -> float:
    if isinstance(value, bool) or not isinstance(value, int | float) or not -1e18 < value < 1e18:
        raise TypeError("invalid message field: expected a number between -1e18 and 1e18")
    return float(value)


def _is_true(value: Any) -> bool:
    """Decode a boolean field leniently: any value other than true is false."""
    return value is True


def _requirements(value: Any) -> tuple[Requirement, ...]:
    return tuple(_requirement(item) for item in _list(value))


def _pairs(value: Any) -> tuple[tuple[str, str], ...]:
    return tuple((_text(first), _text(second)) for first, second in _list(value))


def _group_reports(value: Any) -> tuple[GroupReport, ...]:
    return tuple(GroupReport(_id(id), _text(group), _list(report)) for id, group, report, *_ in _list(value))


_Reader = Callable[[Any], Any]
"""A function that converts a decoded msgpack value to a message field, and raises if the value is invalid."""
_KINDS: dict[int, tuple[type[Message], tuple[_Reader, ...]]] = {
    1: (Sync, (_id, _number, bytes_from)),
    2: (Gone, (_id, _texts, _all_bytes, _texts)),
    3: (CallForVolunteers, (_number, _id, _requirements)),
    4: (Offer, (_number, _id, decode_resources)),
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
    20: (Dismissed, (_id, _number, _number, _all_bytes, _number)),
    21: (Without, (_id, _is_true)),
    22: (Entrust, (bytes_from, _all_bytes)),
    23: (Entrusted, (bytes_from, bytes_from)),
    25: (More, (_number, _number)),
    26: (GroupReport, (_id, _text, _list)),
    27: (GroupReports, (_group_reports,)),
    28: (AddressClients, (_id, _text, _number, bytes_from)),
    29: (JournalEntries, (_text, checked_marks, checked_marks, checked_rows)),
    30: (JournalMarks, (_text, checked_marks, _is_true)),
}
"""Each message class by its number, with the readers of its fields in order.

A field that is added within a format needs a default in its class.
"""
_KINDS_MAX = 100
_OF_EVERY_FORMAT = (
    # A second opinion on a node that seems down. Each side would start the replicas of a node that it takes for dead.
    *(ContactQuery, ContactAnswer),
    # Without its lease, a home is fenced and replaced, and its last writes are lost.
    *(GroupReport, GroupReports),
    # A node that misses a rotation of the CA can no longer connect.
    *(CertificateExchange, CompareLedger, LedgerStatements),
)


@cache
def _numbers(format: int) -> dict[type[Message], int]:
    return {
        kind: number if kind in _OF_EVERY_FORMAT else format * _KINDS_MAX + number
        for number, (kind, _) in _KINDS.items()
    }
