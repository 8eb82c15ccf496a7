"""Decode the value of each kind of fact in a deployment's document. A malformed one raises one of ``UNREADABLE``."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import msgpack

from gary import spec as specs
from gary.core.access.trust.credentials import KEY_SIZE_BYTES, VERIFICATION_SECRET_SIZE_BYTES
from gary.core.deployments.containers.exit_records import TerminalStatus
from gary.core.deployments.documents.document_entries import (
    ROLLBACKS,
    SUPERSEDED,
    TRIALS,
    Fact,
    Place,
    decode_number,
)
from gary.core.deployments.documents.members import DocumentMember, Grant, MemberRole
from gary.core.deployments.documents.promises import Promise, PromiseState
from gary.core.deployments.networks.addresses import (
    MEMBER_SUBNETS,
    NO_ADDRESS,
    OFFSETS,
    RangeClaim,
    SharedEndpoint,
    SlotAddress,
    SubnetClaim,
    VirtualClaim,
    parse_range,
)
from gary.core.deployments.networks.routing import decode_routing, valid_ports
from gary.core.deployments.updates.update_records import Rollback, UpdateStage, UpdateStatus
from gary.core.deployments.volumes.claims import VolumeClaim
from gary.core.deployments.volumes.data_findings import DataFinding, decode_findings
from gary.core.deployments.volumes.hostname_records import HostnameRecord
from gary.core.storage.stored_records import unpack_or_none
from gary.model import roles
from gary.model.identity import Claim, Generation, NodeId, Slot, is_instance, is_node_id
from gary.model.reasons import Reason, decode_reason
from gary.spec import Spec
from gary.spec.hostnames import is_hostname
from gary.spec.limits import HOST_NAME, NAME

NOBODY = "-"
REASON_LENGTH_MAX = 300
DELETED_ENDPOINT = b""
"""The value that marks a container's entry in a shared network as deleted."""
_PROMISE_DETAILS = (
    "has_anonymous_data",
    "is_reserved",
    "is_stopped",
    "is_unwritten",
    "exposed",
    "old_run",
    "wiring",
    "databases",
    "filled_paths",
)
"""The fields of a promise that are stored by name, and only if they are set."""
_DEPTH_MAX = 256
"""The nesting limit of a value. All members must reject the same values, and Python's recursion limit varies."""
UNREADABLE = (ValueError, TypeError, LookupError, RecursionError, specs.SpecError, msgpack.UnpackException)
"""The exceptions that decoding a malformed value can raise."""


def pack(value: object) -> bytes:
    packed: bytes = msgpack.packb(value)
    return packed


def lamport_in(raw: bytes) -> int:
    """Return the claim number (Lamport clock) of an encoded promise, or 0 if it is malformed."""
    try:
        return _count(unpack(raw)[0])
    except UNREADABLE:
        return 0


def role_in(node: NodeId, raw: bytes) -> MemberRole | None:
    """Return the role in an encoded membership entry, or None if it is malformed."""
    try:
        return read_membership(node, raw)[1].role
    except UNREADABLE:
        return None


def granter_of(key: str, raw: bytes) -> NodeId | None:
    """Return the node that granted or revoked an operator's access, or None if the entry is malformed."""
    try:
        return read_grant(key, raw)[1].by
    except UNREADABLE:
        return None


def generation_in(place: Place, fact: Fact) -> Generation | None:
    """Return the generation of a spec entry or a promise entry, or None for any other entry."""
    try:
        match place[0]:
            case "specs":
                return Generation.parse(place[1])
            case "promises":
                return read_promise(place[1], fact.value).generation
    except UNREADABLE:
        pass
    return None


def rollback_targets_in(place: Place, fact: Fact) -> tuple[Generation, ...]:
    """Return the older generations whose specs an unfinished update or a rollback entry needs; empty for others."""
    try:
        if place[0] == TRIALS and (status := read_update_status(place[1], fact.value)).stage is not UpdateStage.OVER:
            return status.replaces, status.before
        return (read_rollback(place[1], fact.value).before,) if place[0] == ROLLBACKS else ()
    except UNREADABLE:
        return ()


def is_nowhere(place: Place, fact: Fact) -> bool:
    try:
        return read_address(place[1], fact.value).offset == NO_ADDRESS
    except UNREADABLE:
        return False


def is_finished(place: Place, fact: Fact) -> bool:
    """Whether the entry is a promise that its node has withdrawn, and that marks no stopped slot."""
    try:
        promise = read_promise(place[1], fact.value)
    except UNREADABLE:
        return False
    return promise.state is PromiseState.WITHDRAWN and not (promise.is_stopped or promise.old_run)


def unpack(raw: bytes) -> Any:
    value = msgpack.unpackb(raw, strict_map_key=True)
    if len(raw) > _DEPTH_MAX and _depth(value) > _DEPTH_MAX:  # Each level takes a byte at least.
        raise ValueError(f"invalid document entry: nested deeper than {_DEPTH_MAX} levels")
    return value


def _depth(value: object) -> int:
    """Return the nesting depth of the lists and maps in ``value``."""
    depth, level = 0, [value]
    while containers := [item for item in level if isinstance(item, list | dict)]:
        depth += 1
        level = [inner for item in containers for inner in (item.values() if isinstance(item, dict) else item)]
    return depth


def read_spec(key: str, raw: bytes) -> tuple[Generation, Spec | None]:
    return Generation.parse(key), None if raw == SUPERSEDED else specs.decode(raw)


def read_removed(key: str, raw: bytes) -> tuple[str, tuple[str, ...]]:
    """Return the instance, and its part of ``State.received_by_remover``. A removal counts even without that."""
    if not is_instance(key):
        raise ValueError("invalid removal record: the id of the removed deployment is malformed")
    received = unpack_or_none(raw)
    return key, tuple(map(str, received)) if isinstance(received, list) else ()


def read_format(key: str, raw: bytes) -> int:
    format = decode_number(raw)
    if format is None:
        raise ValueError("invalid document format version: expected a positive integer")
    return format


def read_early_data(key: str, raw: bytes) -> tuple[tuple[Claim, ...], tuple[tuple[str, Slot], ...]]:
    """Return one node's part of ``State.early_claims`` and of ``State.early_slots``."""
    claims, slots, *_ = unpack(raw)
    return (
        tuple(Claim(_count(lamport), _node(node)) for lamport, node, *_ in claims),
        tuple((str(instance), _slot(str(slot))) for instance, slot, *_ in slots),
    )


def read_membership(key: str, raw: bytes) -> tuple[NodeId, DocumentMember]:
    role, inviter, *later = unpack(raw)
    if not isinstance(role, str):
        raise TypeError("invalid member role: expected a string")
    # A node with a role that this Gary version does not know counts as a member.
    return _node(key), DocumentMember(
        MemberRole(role) if role in set(MemberRole) else MemberRole.MEMBER, _node(inviter), later[:1] == [True]
    )


def read_promise(key: str, raw: bytes) -> Promise:
    node, _, slot = key.partition("/")
    lamport, generation, epoch, state, once_healthy, yielding, instead_of, reason, named, *_ = unpack(raw)
    details = dict(named)
    further = {name: value for name, value in details.items() if name not in _PROMISE_DETAILS}
    if not isinstance(generation, str) or not isinstance(state, str):
        raise TypeError("invalid promise: the generation and the state must be strings")
    is_familiar, stated = state in set(PromiseState), _reason(reason)
    return Promise(
        node=_node(node),
        slot=_slot(slot),
        claim=Claim(_count(lamport), node),
        generation=Generation.parse(generation),
        boot_epoch=_count(epoch),
        state=PromiseState(state) if is_familiar else PromiseState.UNFAMILIAR,
        once_healthy=once_healthy is True,
        yielding=yielding is True,
        instead_of=tuple(_node(other) for other in instead_of),
        reason=stated
        if is_familiar or stated
        else Reason(f"unknown state {state:.40}, reported by a newer Gary version"),
        further=pack(further) if further else b"",
        has_anonymous_data=details.get("has_anonymous_data") is True,
        is_reserved=details.get("is_reserved") is True,
        is_stopped=details.get("is_stopped") is True,
        is_unwritten=details.get("is_unwritten") is True,
        old_run=str(details.get("old_run", "")),
        wiring=str(details.get("wiring", "")),
        exposed=valid_ports(details.get("exposed", ())),
        databases=tuple((str(program), str(directory)) for program, directory in details.get("databases", ())),
        filled_paths=tuple(map(str, details.get("filled_paths", ()))),
    )


def _reason(fields: object) -> Reason:
    return decode_reason(fields).shortened(REASON_LENGTH_MAX)


def promise_details(promise: Promise) -> dict[str, Any]:
    """Return the named fields of a promise, with those that its reader did not know."""
    known = {name: value for name in _PROMISE_DETAILS if (value := getattr(promise, name))}
    return {**known, **(unpack(promise.further) if promise.further else {})}


def read_claims(key: str, raw: bytes) -> tuple[VolumeClaim, ...]:
    return tuple(_claim(_node(key.partition("/")[0]), fields) for fields in unpack(raw))


def _claim(author: NodeId, fields: Sequence[Any]) -> VolumeClaim:
    name, index, node, since, turn, lender, is_of_run, slot, is_confirmed, host, is_adopted, *_ = fields
    if is_confirmed is True and node != author:
        raise ValueError("invalid claim to a volume: only its own node may confirm it")
    place = str(name), str(index), _node(node) if node else "", _count(since), _count(turn)
    user = _slot(str(slot)) if slot or is_confirmed is True or not name else ""
    return VolumeClaim(
        *place, str(lender), is_of_run is True, user, is_confirmed is True, str(host), is_adopted is True
    )


def read_hostname(key: str, raw: bytes) -> HostnameRecord:
    node, _, slot = key.partition("/")
    turn, name, *_ = unpack(raw)
    if not is_hostname(name):
        raise ValueError("invalid hostname record: expected a hostname")
    return HostnameRecord(_node(node), _slot(slot), _count(turn), name)


def read_findings(key: str, raw: bytes) -> tuple[DataFinding, ...]:
    return decode_findings(_node(key), unpack(raw))


def read_terminal_status(key: str, raw: bytes) -> TerminalStatus:
    node, _, slot = key.partition("/")
    turn, fingerprint, reason, *_ = unpack(raw)
    return TerminalStatus(_node(node), _slot(slot), _count(turn), str(fingerprint), _reason(reason))


def read_update_status(key: str, raw: bytes) -> UpdateStatus:
    node, _, slot = key.partition("/")
    generation, replaces, before, stage, reason, has_crashed, is_server, refusal, *_ = unpack(raw)
    generation, replaces, before = (Generation.parse(str(text)) for text in (generation, replaces, before))
    return UpdateStatus(
        _node(node),
        _slot(slot),
        generation,
        replaces,
        before,
        UpdateStage(stage),
        str(reason)[:REASON_LENGTH_MAX],
        has_crashed is True,
        is_server is True,
        str(refusal)[:REASON_LENGTH_MAX],
    )


def read_rollback(key: str, raw: bytes) -> Rollback:
    node, _, service = key.partition("/")
    origin, before, reason, *_ = unpack(raw)
    origin, before = (Generation.parse(str(text)) for text in (origin, before))
    return Rollback(_node(node), service, origin, before, str(reason)[:REASON_LENGTH_MAX])


def read_range(key: str, raw: bytes) -> RangeClaim:
    node, network, _ = _in_network(key)
    turn, since, text, *_ = unpack(raw)
    return RangeClaim(node, network, _count(turn), _count(since), parse_range(str(text)))


def read_subnets(key: str, raw: bytes) -> tuple[SubnetClaim, ...]:
    node, network, _ = _in_network(key)
    return tuple(
        SubnetClaim(node, network, _count(lamport), _one_of(MEMBER_SUBNETS, subnet))
        for lamport, subnet, *_ in unpack(raw)
    )


def read_virtual(key: str, raw: bytes) -> VirtualClaim:
    node, network, service = _in_network(key)
    since, offset, *_ = unpack(raw)
    return VirtualClaim(node, network, service, _count(since), _one_of(OFFSETS, offset))


def read_address(key: str, raw: bytes) -> SlotAddress:
    node, network, slot = _in_network(key)
    offset, *_ = unpack(raw)
    return SlotAddress(node, network, _slot(slot), _one_of(OFFSETS, offset))


def read_shared_endpoints(key: str, raw: bytes) -> tuple[SharedEndpoint, ...]:
    """Decode a container's entry in a shared network. Return an empty tuple if the entry was deleted."""
    node, _, slot = key.partition("/")
    if raw == DELETED_ENDPOINT:
        return ()
    service, aliases, is_healthy, has_virtual, _breaks, application, host_name, boot_epoch, *more = unpack(raw)
    is_proxy, routing, is_preview, *later = more
    if application != "" and not NAME.fullmatch(application):
        raise ValueError("invalid application name")
    endpoint = SharedEndpoint(
        _node(node),
        _slot(slot),
        _network_name(service),
        tuple(map(_network_name, aliases)),
        is_healthy=is_healthy is True,
        has_virtual=has_virtual is True,
        application=application,
        host_name="" if host_name == "" else _network_name(host_name).lower(),
        boot_epoch=_count(boot_epoch),
        is_proxy=is_proxy is True,
        routing=decode_routing(routing),
        is_preview=is_preview is True,
        is_unnamed=later[:1] == [True],
    )
    return (endpoint,)


def _network_name(value: object) -> str:
    if not isinstance(value, str) or not HOST_NAME.fullmatch(value):
        raise ValueError("invalid service name or alias: expected a hostname")
    return value


def _in_network(key: str) -> tuple[NodeId, str, str]:
    """Split a document key into the node id, the network name and the remainder."""
    node, network, about = [*key.split("/", 2), ""][:3]
    if not NAME.fullmatch(network):
        raise ValueError("invalid network name")
    return _node(node), network, about


def read_failure_record(key: str, raw: bytes) -> tuple[Generation, NodeId, Slot]:
    generation, node, slot = key.split("/", 2)
    return Generation.parse(generation), _node(node), _slot(slot)


def read_calling(key: str, raw: bytes) -> tuple[NodeId, NodeId]:
    return ("" if key == NOBODY else _node(key)), _node(unpack(raw))


def read_release(key: str, raw: bytes) -> tuple[NodeId, Slot, bool]:
    node, _, slot = key.partition("/")
    return _node(node), _slot(slot), raw != pack(False)


def read_grant(key: str, raw: bytes) -> tuple[tuple[str, bytes], Grant]:
    instance, _, operator = key.partition("/")
    is_granted, by, watchword, role, expires_s, is_creator, *more = unpack(raw)
    if role not in [*roles.Role]:
        is_granted, watchword, role = False, b"", roles.Role.ADMIN  # A role that this version lacks gives nothing.
    public = bytes.fromhex(operator)
    if not instance or len(public) != KEY_SIZE_BYTES or public.hex() != operator:
        raise ValueError("invalid operator entry: expected an instance id and a public key in hex")
    if not isinstance(watchword, bytes) or len(watchword) != (
        VERIFICATION_SECRET_SIZE_BYTES if is_granted is True else 0
    ):
        raise ValueError("invalid operator verification secret: wrong type or length")
    terms = roles.Role(role), _count(expires_s), is_creator is True, str(more[0])[:64] if more else ""
    return (instance, public), Grant(is_granted is True, _node(by), watchword, *terms)


def _node(value: object) -> NodeId:
    if not is_node_id(value):
        raise ValueError("invalid node id")
    return str(value)


def _slot(value: str) -> Slot:
    service, _, index = value.partition("/")
    if not service or not index or len(value) > 128:
        raise ValueError("invalid slot: expected SERVICE/INDEX of at most 128 characters")
    return value


def _count(value: object) -> int:
    if not isinstance(value, int) or isinstance(value, bool) or not 0 <= value < 2**63:
        raise ValueError("invalid counter: expected a non-negative 64-bit integer")
    return value


def _one_of(known: range, value: object) -> int:
    if _count(value) not in known:
        raise ValueError(f"invalid subnet or address offset: expected {known.start} to {known.stop - 1}")
    return _count(value)
