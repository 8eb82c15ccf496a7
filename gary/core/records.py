"""The small records in a node's storage, as bytes: what each is called, what it says, and how it may change.

    node         seed               the node's key, 32 bytes
                 epoch              how often the node has started
                 cluster, secret    the cluster's id, and what makes names into ids there
                 ids                all ids that this host has had, the present one first, with spaces between them
                 settled            the format that the cluster is settled on (``upgrade``)
                 peer_names         [[node, name], ...]: what the peers were called when they were last seen
                 host_boot          [boot id, host epoch, epoch]: the kernel's boot in which the node last started
    peer         <node>             the address where it was last seen
    tombstone    <deployment>       [instance, ...]: those that are removed for ever
    trust        root               [public key, certificate] of the cluster's founding root
                 tls                [key, certificate, issuer, made_s]: what peers are shown
                 secret/<root>      the secret half of a root, as it travels (``trust.standing.RootSecret``)
                 statement/<id>     a statement of the ledger, as it travels (``trust.statements``)
                 invitation/<id>    [uses_max, expires_s, vouches, [node, ...], is_revoked]
    deployment   <deployment>       [generation, spec]: what was deployed here and waits (``pending_deploy``)
                 homes/<deployment> [[node, slot, turn, since, [source, ...], host], ...]: data that are here of what is
                                    held no more (``retained_data``)
                 failure/<deployment>/<slot>
                                    [run, generation, fingerprint, at_s, reason, check_output, [[stream, line], ...]]:
                                    the slot's last failure on this host (``failures``)

The epoch, the format and what stands in brackets is msgpack.

How a record may change: readers take every form that any Gary has written, ignore further fields, and pass over names
that they do not know. So what must not be ignored is written only when the storage needs a Gary that reads it
(``storage.Need``). As long as 0.1 may come back, no list gets a further field at all, for 0.1 takes only those that are
exactly as above: with one more in ``tls`` it would not start. What is new has a record of its own then, under a new
name.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field

import msgpack

from gary.identity import DeploymentId, NodeId, Slot, is_node_id
from gary.storage.base import DeleteRecord, PutRecord, Table, Write

_SEED, _EPOCH, _CLUSTER, _SECRET, _IDS, _SETTLED = "seed", "epoch", "cluster", "secret", "ids", "settled"
_PEER_NAMES, _HOST_BOOT = "peer_names", "host_boot"
_HOMES, _FAILURE = "homes/", "failure/"
_ROOT, _TLS, _ROOT_SECRET, _STATEMENT, _INVITATION = "root", "tls", "secret/", "statement/", "invitation/"

Records = Mapping[str, bytes]
"""Those of one table, by name."""


def unpack(data: bytes) -> object:
    """The value that ``data`` is as msgpack; raises ``ValueError``."""
    try:
        return msgpack.unpackb(data)
    except (TypeError, RecursionError, msgpack.UnpackException) as error:
        raise ValueError("not msgpack") from error


def _put(table: Table, name: str, value: object) -> PutRecord:
    return PutRecord(table, name, msgpack.packb(value))


# Node


@dataclass(frozen=True, slots=True)
class NodeRecords:
    """The table ``node``. What is not there or cannot be read is empty."""

    seed: bytes = field(repr=False)
    epoch: int
    cluster: bytes
    secret: bytes = field(repr=False)
    ids: tuple[NodeId, ...]
    settled: int


def read_node(records: Records) -> NodeRecords:
    seed, cluster, secret = (records.get(name, b"") for name in (_SEED, _CLUSTER, _SECRET))
    ids = records.get(_IDS, b"").decode(errors="replace").split()
    epoch, settled = (_read_number(records.get(name, b"")) for name in (_EPOCH, _SETTLED))
    return NodeRecords(seed, epoch, cluster, secret, tuple(filter(is_node_id, ids)), settled)


def _read_number(raw: bytes) -> int:
    try:
        value = unpack(raw)
    except ValueError:
        return 0
    return value if isinstance(value, int) else 0


def put_seed(seed: bytes) -> Write:
    return PutRecord(Table.NODE, _SEED, seed)


def drop_seed() -> Write:
    return DeleteRecord(Table.NODE, _SEED)


def put_epoch(epoch: int) -> Write:
    return _put(Table.NODE, _EPOCH, epoch)


def read_host_boot(records: Records) -> tuple[str, int, int] | None:
    """From the table ``node``: the boot id, the host epoch, and the epoch that wrote them."""
    try:
        value = unpack(records.get(_HOST_BOOT, b""))
    except ValueError:
        return None
    match value:
        case [str(boot_id), int(host_epoch), int(epoch), *_] if 0 <= host_epoch <= epoch:
            return boot_id, host_epoch, epoch
    return None


def put_host_boot(boot_id: str, host_epoch: int, epoch: int) -> Write:
    return _put(Table.NODE, _HOST_BOOT, [boot_id, host_epoch, epoch])


def put_cluster(cluster: bytes, secret: bytes) -> list[Write]:
    return [PutRecord(Table.NODE, _CLUSTER, cluster), PutRecord(Table.NODE, _SECRET, secret)]


def drop_cluster() -> list[Write]:
    return [DeleteRecord(Table.NODE, _CLUSTER), DeleteRecord(Table.NODE, _SECRET)]


def put_ids(ids: Iterable[NodeId]) -> Write:
    return PutRecord(Table.NODE, _IDS, " ".join(ids).encode())


def put_settled(format: int) -> Write:
    return _put(Table.NODE, _SETTLED, format)


# Peers and deployments


def read_peers(records: Records) -> dict[NodeId, str]:
    """Their addresses."""
    return {id: raw.decode(errors="replace") for id, raw in sorted(records.items()) if is_node_id(id)}


def put_peer(node: NodeId, address: str) -> Write:
    return PutRecord(Table.PEER, node, address.encode())


def drop_peer(node: NodeId) -> Write:
    return DeleteRecord(Table.PEER, node)


def read_peer_names(records: Records) -> dict[NodeId, str]:
    """From the table ``node``; none if that cannot be read."""
    try:
        value = unpack(records.get(_PEER_NAMES, b""))
    except ValueError:
        return {}
    names = {}
    for entry in value if isinstance(value, list) else ():
        match entry:
            case [str(node), str(name), *_]:
                names[node] = name
    return names


def put_peer_names(names: Mapping[NodeId, str]) -> Write:
    return _put(Table.NODE, _PEER_NAMES, sorted(names.items()))


def read_tombstone(raw: bytes) -> tuple[str, ...]:
    """The instances that are removed; none if that cannot be read."""
    try:
        value = unpack(raw)
    except ValueError:
        return ()
    return tuple(one for one in value if isinstance(one, str)) if isinstance(value, list) else ()


def put_tombstone(deployment: DeploymentId, instances: Iterable[str]) -> PutRecord:
    return _put(Table.TOMBSTONE, deployment, list(instances))


def read_waiting(raw: bytes) -> tuple[str, bytes] | None:
    """The generation and the spec that wait; None if nothing does."""
    try:
        value = unpack(raw)
    except ValueError:
        return None
    match value:
        case [str(generation), bytes(spec), *_]:
            return generation, spec
    return None


def put_waiting(deployment: DeploymentId, generation: str, spec: bytes) -> Write:
    return _put(Table.DEPLOYMENT, deployment, [generation, spec])


def drop_waiting(deployment: DeploymentId) -> Write:
    return DeleteRecord(Table.DEPLOYMENT, deployment)


def read_homes(records: Records) -> dict[DeploymentId, list[tuple[NodeId, Slot, int, int, tuple[str, ...], str]]]:
    """By deployment, each as the fields of a ``Home``."""
    found: dict[DeploymentId, list[tuple[NodeId, Slot, int, int, tuple[str, ...], str]]] = {}
    for deployment, raw in _under(_HOMES, records):
        try:
            homes = unpack(raw)
        except ValueError:
            continue
        for home in homes if isinstance(homes, list) else ():
            match home:
                case [str(node), str(slot), int(turn), int(since), list(sources), str(host), *_]:
                    said = (node, slot, turn, since, tuple(map(str, sources)), host)
                    found.setdefault(deployment, []).append(said)
    return found


def put_homes(deployment: DeploymentId, homes: Iterable[tuple[NodeId, Slot, int, int, tuple[str, ...], str]]) -> Write:
    return _put(Table.DEPLOYMENT, _HOMES + deployment, [list(home) for home in homes])


def drop_homes(deployment: DeploymentId) -> Write:
    return DeleteRecord(Table.DEPLOYMENT, _HOMES + deployment)


FailureFields = tuple[str, str, str, float, str, str, tuple[tuple[str, str], ...]]


def read_failures(records: Records) -> dict[tuple[DeploymentId, Slot], FailureFields]:
    """Each as the fields of a ``Failure``."""
    found: dict[tuple[DeploymentId, Slot], FailureFields] = {}
    for name, raw in _under(_FAILURE, records):
        try:
            fields = unpack(raw)
        except ValueError:
            continue
        match fields:
            case [str(run), str(generation), str(fingerprint), float(at_s), str(reason), str(check), list(lines), *_]:
                deployment, _, slot = name.partition("/")
                pairs = tuple((str(one[0]), str(one[1])) for one in lines if isinstance(one, list) and len(one) > 1)
                found[deployment, slot] = run, generation, fingerprint, at_s, reason, check, pairs
    return found


def put_failure(deployment: DeploymentId, slot: Slot, fields: Sequence[object]) -> Write:
    return _put(Table.DEPLOYMENT, f"{_FAILURE}{deployment}/{slot}", fields)


def drop_failure(deployment: DeploymentId, slot: Slot) -> Write:
    return DeleteRecord(Table.DEPLOYMENT, f"{_FAILURE}{deployment}/{slot}")


# Trust


def has_standing(records: Records) -> bool:
    """Whether the node belongs to a cluster, be it one of its own."""
    return {_ROOT, _TLS} <= records.keys()


def drop_standing() -> list[Write]:
    return [DeleteRecord(Table.TRUST, _ROOT), DeleteRecord(Table.TRUST, _TLS)]


def read_root(records: Records) -> tuple[bytes, str]:
    """The founding root's public key, and its certificate. Raises ``ValueError``."""
    match unpack(records.get(_ROOT, b"")):
        case [bytes(public), str(certificate), *_]:
            return public, certificate
    raise ValueError("not a root")


def put_root(public: bytes, certificate: str) -> Write:
    return _put(Table.TRUST, _ROOT, [public, certificate])


def read_tls(records: Records) -> tuple[str, str, bytes, int]:
    """Key, certificate, issuer, and when it was made. Raises ``ValueError``."""
    match unpack(records.get(_TLS, b"")):
        case [str(key), str(certificate), bytes(issuer), int(made_s), *_]:
            return key, certificate, issuer, made_s
    raise ValueError("not a certificate with its key")


def put_tls(key: str, certificate: str, issuer: bytes, made_s: int) -> Write:
    return _put(Table.TRUST, _TLS, [key, certificate, issuer, made_s])


def read_root_secrets(records: Records) -> Iterator[tuple[bytes, bytes]]:
    """Each with the root's public key before it."""
    return _by_id(_ROOT_SECRET, records)


def put_root_secret(root: bytes, secret: bytes) -> Write:
    return PutRecord(Table.TRUST, _ROOT_SECRET + root.hex(), secret)


def drop_root_secret(root: bytes) -> Write:
    return DeleteRecord(Table.TRUST, _ROOT_SECRET + root.hex())


def read_statements(records: Records) -> Iterator[tuple[bytes, bytes]]:
    """Each with its id before it."""
    return _by_id(_STATEMENT, records)


def put_statement(id: bytes, statement: bytes) -> Write:
    return PutRecord(Table.TRUST, _STATEMENT + id.hex(), statement)


def drop_statement(id: bytes) -> Write:
    return DeleteRecord(Table.TRUST, _STATEMENT + id.hex())


def read_invitations(records: Records) -> Iterator[tuple[str, int, int, bool, tuple[NodeId, ...], bool]]:
    """Each as id, uses, end, whether it makes vouchers, who has come, and whether it is revoked."""
    for id, raw in _under(_INVITATION, records):
        try:
            fields = unpack(raw)
        except ValueError:
            continue
        match fields:
            case [int(uses_max), int(expires_s), bool(vouches), list(admitted), bool(is_revoked), *_]:
                yield id, uses_max, expires_s, vouches, tuple(filter(is_node_id, admitted)), is_revoked


def put_invitation(
    id: str, uses_max: int, expires_s: int, admitted: Iterable[NodeId], *, vouches: bool, is_revoked: bool
) -> Write:
    return _put(Table.TRUST, _INVITATION + id, [uses_max, expires_s, vouches, list(admitted), is_revoked])


def drop_invitation(id: str) -> Write:
    return DeleteRecord(Table.TRUST, _INVITATION + id)


def _by_id(prefix: str, records: Records) -> Iterator[tuple[bytes, bytes]]:
    for name, raw in _under(prefix, records):
        try:
            id = bytes.fromhex(name)
        except ValueError:
            continue
        yield id, raw


def _under(prefix: str, records: Records) -> Iterator[tuple[str, bytes]]:
    return ((name[len(prefix) :], raw) for name, raw in sorted(records.items()) if name.startswith(prefix))
