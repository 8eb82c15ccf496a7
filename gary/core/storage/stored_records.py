"""Encode and decode the small records in a node's storage: its identity, peers, certificates and more.

The records, by table and name:

    node         seed               the node's private key, 32 bytes
                 epoch              the number of times that the agent has started
                 cluster, secret    the cluster's id, and the secret that turns deployment names into ids
                 ids                all node ids of this host, separated by spaces, the current one first
                 peer_names         [[node, name], ...]: the last known names of the peers
                 host_boot          [boot id, host epoch, epoch]: the kernel boot in which the agent last started
                 shutdown           the epoch of the last agent that has seen its host shut down
                 drained            present while an operator has drained the node
                 expelled           the node's id, if it was expelled from a cluster whose records it has lost
                 notices            [notice, ...]: what the receivers of notifications were told (``notices``)
                 known_hosts        [cluster, [[node, name, address, [deployment, ...], is_replaced], ...]] (``losses``)
                 present_at         the Unix time at which the node last knew that it was not absent (``trust.hold``)
    peer         <node>             the peer's last known address
    tombstone    <deployment>       [instance, ...]: the permanently removed instances
    trust        root               [public key, certificate] of the cluster's first root CA
                 tls                [key, certificate, issuer, made_s]: the node's TLS credentials
                 secret/<root>      the encoded private key of a root CA (``trust.state.RootSecret``)
                 statement/<id>     an encoded statement of the trust ledger (``trust.statements``)
                 invitation/<id>    [uses_max, expires_s, vouches, [node, ...], is_revoked]
                 expired            [Unix time, ...]: the expiries that are final (``trust.expiries``)
    deployment   homes/<deployment> [[node, slot, turn, since, [source, ...], host, hostname, is_adopted, image_key,
                                    pin, is_of_run], ...]: leftover volumes of a deployment that this node no longer
                                    holds (``retained_data``)
                 directories/<deployment>
                                    [[key, instance, identity, disk_hash, has_data, slot, target, volume], ...]: where
                                    this host has seen the deployment's data (``known_directories``)
                 used/<deployment>  {hash: at_s}: when Gary last used each volume and path here (``data_uses``)
                 instances/<deployment>
                                    [digests, creators]: whose data this host may have (``tombstones``)
                 received/<deployment>
                                    [digests, ...]: what its last removals had received (``tombstones``)
                 purge/<deployment> [instances, spared, hosts]: what the hosts have yet to delete (``tombstones``)
                 group/<deployment>/<group>
                                    this node's state in a replicated group (``failover.records.SavedGroup``)
                 failure/<deployment>/<slot>
                                    [run, generation, fingerprint, at_s, reason, check_output, [[stream, line], ...],
                                    [time_ns, ...]]: the slot's last failure on this host (``failure_logs``)

The epoch, the format and the values in brackets are msgpack.

Readers ignore extra fields and unknown names. Data that must not be ignored needs a new format.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

import msgpack

from gary.model.identity import DeploymentId, NodeId, Slot, is_node_id
from gary.storage.base import DeleteRecord, PutRecord, Table, Write

_SEED, _EPOCH, _CLUSTER, _SECRET, _IDS = "seed", "epoch", "cluster", "secret", "ids"
_PEER_NAMES, _HOST_BOOT, _DRAINED, _EXPELLED = "peer_names", "host_boot", "drained", "expelled"
_SHUTDOWN = "shutdown"
_NOTICES, _DIRECTORIES = "notices", "directories/"
KNOWN_HOSTS, PRESENT_AT = "known_hosts", "present_at"
_EXPIRED = "expired"
_TEXT_LENGTH_MAX = 300
_HOMES, _FAILURE, _GROUP = "homes/", "failure/", "group/"
_ROOT, _TLS, _ROOT_SECRET, _STATEMENT, _INVITATION = "root", "tls", "secret/", "statement/", "invitation/"

Records = Mapping[str, bytes]
"""The records of one table, by name."""


def unpack(data: bytes) -> object:
    """Decode msgpack ``data``. Raises ``ValueError`` if it is invalid."""
    try:
        return msgpack.unpackb(data)
    except (TypeError, RecursionError, msgpack.UnpackException) as error:
        raise ValueError("invalid stored record: expected msgpack") from error


def unpack_or_none(data: bytes) -> object:
    """Like ``unpack``, for a record that the agent can start without. None matches no record's shape."""
    try:
        return unpack(data)
    except ValueError:
        return None


def _put(table: Table, name: str, value: object) -> PutRecord:
    return PutRecord(table, name, msgpack.packb(value))


# Node


@dataclass(frozen=True, slots=True)
class NodeRecords:
    """The node's identity as stored in the table ``node``. Missing or unreadable fields are empty."""

    seed: bytes = field(repr=False)
    epoch: int
    cluster: bytes
    secret: bytes = field(repr=False)
    ids: tuple[NodeId, ...]


def read_node(records: Records) -> NodeRecords:
    seed, cluster, secret = (records.get(name, b"") for name in (_SEED, _CLUSTER, _SECRET))
    ids = records.get(_IDS, b"").decode(errors="replace").split()
    epoch = _read_number(records.get(_EPOCH, b""))
    return NodeRecords(seed, epoch, cluster, secret, tuple(filter(is_node_id, ids)))


def _read_number(raw: bytes) -> int:
    value = unpack_or_none(raw)
    return value if isinstance(value, int) else 0


def put_seed(seed: bytes) -> Write:
    return PutRecord(Table.NODE, _SEED, seed)


def drop_seed() -> Write:
    return DeleteRecord(Table.NODE, _SEED)


def put_epoch(epoch: int) -> Write:
    return _put(Table.NODE, _EPOCH, epoch)


def read_host_boot(records: Records) -> tuple[str, int, int] | None:
    """Return the kernel boot id at the last agent start, the host epoch (see ``Boot``), and that start's epoch."""
    match unpack_or_none(records.get(_HOST_BOOT, b"")):
        case [str(boot_id), int(host_epoch), int(epoch), *_] if 0 <= host_epoch <= epoch:
            return boot_id, host_epoch, epoch
    return None


def put_host_boot(boot_id: str, host_epoch: int, epoch: int) -> Write:
    return _put(Table.NODE, _HOST_BOOT, [boot_id, host_epoch, epoch])


def read_shutdown(records: Records) -> int:
    return _read_number(records.get(_SHUTDOWN, b""))


def put_shutdown(epoch: int) -> Write:
    return _put(Table.NODE, _SHUTDOWN, epoch)


def read_expelled(records: Records) -> NodeId:
    return records.get(_EXPELLED, b"").decode(errors="replace")


def put_expelled(node: NodeId) -> Write:
    return PutRecord(Table.NODE, _EXPELLED, node.encode())


def read_drained(records: Records) -> bool:
    return _DRAINED in records


def put_drained(*, is_drained: bool) -> Write:
    return _put(Table.NODE, _DRAINED, True) if is_drained else DeleteRecord(Table.NODE, _DRAINED)


def read_notices(records: Records) -> bytes:
    return records.get(_NOTICES, b"")


def put_notices(notices: Sequence[object]) -> Write:
    return _put(Table.NODE, _NOTICES, notices) if notices else DeleteRecord(Table.NODE, _NOTICES)


def read_present_at(records: Records) -> int:
    return _read_number(records.get(PRESENT_AT, b""))


def put_present_at(at_s: int) -> Write:
    return _put(Table.NODE, PRESENT_AT, at_s)


def put_cluster(cluster: bytes, secret: bytes) -> list[Write]:
    return [PutRecord(Table.NODE, _CLUSTER, cluster), PutRecord(Table.NODE, _SECRET, secret)]


def drop_cluster() -> list[Write]:
    return [DeleteRecord(Table.NODE, _CLUSTER), DeleteRecord(Table.NODE, _SECRET)]


def put_ids(ids: Iterable[NodeId]) -> Write:
    return PutRecord(Table.NODE, _IDS, " ".join(ids).encode())


# Peers and deployments


def read_peers(records: Records) -> dict[NodeId, str]:
    """Return the stored address of each peer, by node id."""
    return {id: raw.decode(errors="replace") for id, raw in sorted(records.items()) if is_node_id(id)}


def put_peer(node: NodeId, address: str) -> Write:
    return PutRecord(Table.PEER, node, address.encode())


def drop_peer(node: NodeId) -> Write:
    return DeleteRecord(Table.PEER, node)


def read_peer_names(records: Records) -> dict[NodeId, str]:
    """Return the stored name of each peer, by node id. The result is empty if the record is unreadable."""
    value = unpack_or_none(records.get(_PEER_NAMES, b""))
    names = {}
    for entry in value if isinstance(value, list) else ():
        match entry:
            case [str(node), str(name), *_]:
                names[node] = name
    return names


def put_peer_names(names: Mapping[NodeId, str]) -> Write:
    return _put(Table.NODE, _PEER_NAMES, sorted(names.items()))


class KnownHost(NamedTuple):
    """A peer and the deployments that it stores. ``is_replaced``: another node has taken its address."""

    node: NodeId
    name: str
    address: str
    deployments: tuple[DeploymentId, ...] = ()
    is_replaced: bool = False


def decode_known_hosts(rows: Iterable[object]) -> Iterator[KnownHost]:
    """Yield the valid ones of ``rows``."""
    for row in rows:
        match row:
            case [str(node), str(name), str(address), [*ids], bool(is_replaced), *_] if is_node_id(node):
                if all(isinstance(text, str) and len(text) <= _TEXT_LENGTH_MAX for text in (name, address, *ids)):
                    yield KnownHost(node, name, address, tuple(map(str, ids)), is_replaced)


def read_known_hosts(records: Records, cluster: bytes) -> list[KnownHost]:
    match unpack_or_none(records.get(KNOWN_HOSTS, b"")):
        case [stored_cluster, list(rows), *_] if stored_cluster == cluster:
            return list(decode_known_hosts(rows))
    return []


def put_known_hosts(cluster: bytes, hosts: Sequence[KnownHost]) -> Write:
    return _put(Table.NODE, KNOWN_HOSTS, [cluster, hosts]) if hosts else DeleteRecord(Table.NODE, KNOWN_HOSTS)


def read_tombstone(raw: bytes) -> tuple[str, ...]:
    """Decode the ids of a deployment's removed instances. The result is empty if the record is unreadable."""
    value = unpack_or_none(raw)
    return tuple(item for item in value if isinstance(item, str)) if isinstance(value, list) else ()


def put_tombstone(deployment: DeploymentId, instances: Iterable[str]) -> PutRecord:
    return _put(Table.TOMBSTONE, deployment, list(instances))


def read_sets(prefix: str, records: Records, count: int) -> Iterator[tuple[DeploymentId, list[frozenset[str]]]]:
    """Yield each deployment that has a record of ``count`` sets of strings under ``prefix``."""
    for deployment, raw in _under(prefix, records):
        match unpack_or_none(raw):
            case list(sets) if len(sets) >= count and all(isinstance(each, list) for each in sets[:count]):
                yield deployment, [frozenset(map(str, each)) for each in sets[:count]]


def put_sets(name: str, sets: Sequence[Iterable[str]]) -> Write:
    return _put(Table.DEPLOYMENT, name, list(map(sorted, sets))) if sets else DeleteRecord(Table.DEPLOYMENT, name)


HomeFields = tuple[NodeId, Slot, int, int, tuple[str, ...], str, str, bool, str, str, bool]


def read_homes(records: Records) -> dict[DeploymentId, list[HomeFields]]:
    """Return the stored volume locations by deployment, each as the fields of a ``Home``."""
    found: dict[DeploymentId, list[HomeFields]] = {}
    for deployment, raw in _under(_HOMES, records):
        homes = unpack_or_none(raw)
        for home in homes if isinstance(homes, list) else ():
            match home:
                case [
                    str(node),
                    str(slot),
                    int(turn),
                    int(since),
                    list(sources),
                    str(host),
                    str(hostname),
                    bool(is_adopted),
                    str(key),
                    str(pin),
                    bool(is_of_run),
                    *_,
                ]:
                    fields = (node, slot, turn, since, tuple(map(str, sources)), host, hostname, is_adopted)
                    found.setdefault(deployment, []).append((*fields, key, pin, is_of_run))
    return found


def put_homes(deployment: DeploymentId, homes: Iterable[HomeFields]) -> Write:
    return _put(Table.DEPLOYMENT, _HOMES + deployment, [list(home) for home in homes])


def drop_homes(deployment: DeploymentId) -> Write:
    return DeleteRecord(Table.DEPLOYMENT, _HOMES + deployment)


def read_directories(records: Records) -> Iterator[tuple[DeploymentId, str, tuple[str, str, str, bool, str, str, str]]]:
    """Yield the deployment, the key and the fields of each ``KnownDirectory``."""
    for deployment, raw in _under(_DIRECTORIES, records):
        entries = unpack_or_none(raw)
        for entry in entries if isinstance(entries, list) else ():
            match entry:
                case [str(key), str(instance), str(id), str(disk), bool(has_data), str(slot), str(at), str(name), *_]:
                    yield deployment, key, (instance, id, disk, has_data, slot, at, name)


def put_directories(deployment: DeploymentId, entries: Sequence[object]) -> Write:
    name = _DIRECTORIES + deployment
    return _put(Table.DEPLOYMENT, name, entries) if entries else DeleteRecord(Table.DEPLOYMENT, name)


def read_groups(records: Records) -> Iterator[tuple[DeploymentId, str, bytes]]:
    """Yield the deployment, the ID and the encoded state of each replicated group."""
    for name, raw in records.items():
        if name.startswith(_GROUP):
            deployment, _, group = name.removeprefix(_GROUP).partition("/")
            yield deployment, group, raw


def put_group(deployment: DeploymentId, group: str, fields: object) -> Write:
    return _put(Table.DEPLOYMENT, f"{_GROUP}{deployment}/{group}", fields)


def drop_group(deployment: DeploymentId, group: str) -> Write:
    return DeleteRecord(Table.DEPLOYMENT, f"{_GROUP}{deployment}/{group}")


FailureFields = tuple[str, str, str, float, str, str, tuple[tuple[str, str], ...], tuple[int, ...]]


def read_failures(records: Records) -> dict[tuple[DeploymentId, Slot], FailureFields]:
    """Return the stored container failures by deployment and replica, each as the fields of a ``Failure``."""
    found: dict[tuple[DeploymentId, Slot], FailureFields] = {}
    for name, raw in _under(_FAILURE, records):
        match unpack_or_none(raw):
            case [
                str(run),
                str(generation),
                str(fingerprint),
                float(at_s),
                str(reason),
                str(check),
                list(lines),
                list(times),
                *_,
            ]:
                deployment, _, slot = name.partition("/")
                pairs = tuple(
                    (str(line[0]), str(line[1])) for line in lines if isinstance(line, list) and len(line) > 1
                )
                times_ns = tuple(at_ns for at_ns in times if isinstance(at_ns, int))
                if len(times_ns) == len(pairs):
                    found[deployment, slot] = run, generation, fingerprint, at_s, reason, check, pairs, times_ns
    return found


def put_failure(deployment: DeploymentId, slot: Slot, fields: Sequence[object]) -> Write:
    return _put(Table.DEPLOYMENT, f"{_FAILURE}{deployment}/{slot}", fields)


def drop_failure(deployment: DeploymentId, slot: Slot) -> Write:
    return DeleteRecord(Table.DEPLOYMENT, f"{_FAILURE}{deployment}/{slot}")


# Trust


def has_trust_state(records: Records) -> bool:
    """Whether the node has a stored CA and certificate, and so belongs to a cluster, even a single-node one."""
    return {_ROOT, _TLS} <= records.keys()


def drop_trust_state() -> list[Write]:
    return [DeleteRecord(Table.TRUST, _ROOT), DeleteRecord(Table.TRUST, _TLS)]


def read_root(records: Records) -> tuple[bytes, str]:
    """Return the public key and certificate of the cluster's first root CA. Raises ``ValueError``."""
    match unpack(records.get(_ROOT, b"")):
        case [bytes(public), str(certificate), *_]:
            return public, certificate
    raise ValueError("invalid root CA record: expected a public key and a certificate")


def put_root(public: bytes, certificate: str) -> Write:
    return _put(Table.TRUST, _ROOT, [public, certificate])


def read_tls(records: Records) -> tuple[str, str, bytes, int]:
    """Return the node's TLS key, certificate, issuing CA and creation time. Raises ``ValueError``."""
    match unpack(records.get(_TLS, b"")):
        case [str(key), str(certificate), bytes(issuer), int(made_s), *_]:
            return key, certificate, issuer, made_s
    raise ValueError("invalid TLS record: expected a key, a certificate, an issuer and a time")


def put_tls(key: str, certificate: str, issuer: bytes, made_s: int) -> Write:
    return _put(Table.TRUST, _TLS, [key, certificate, issuer, made_s])


def read_root_secrets(records: Records) -> Iterator[tuple[bytes, bytes]]:
    """Yield the public key and the encoded private key of each root CA whose key this node stores."""
    return _by_id(_ROOT_SECRET, records)


def put_root_secret(root: bytes, secret: bytes) -> Write:
    return PutRecord(Table.TRUST, _ROOT_SECRET + root.hex(), secret)


def drop_root_secret(root: bytes) -> Write:
    return DeleteRecord(Table.TRUST, _ROOT_SECRET + root.hex())


def read_statements(records: Records) -> Iterator[tuple[bytes, bytes]]:
    """Yield the id and the bytes of each stored statement of the trust ledger."""
    return _by_id(_STATEMENT, records)


def put_statement(id: bytes, statement: bytes) -> Write:
    return PutRecord(Table.TRUST, _STATEMENT + id.hex(), statement)


def drop_statement(id: bytes) -> Write:
    return DeleteRecord(Table.TRUST, _STATEMENT + id.hex())


def read_final_expiries(records: Records) -> list[int]:
    found = unpack_or_none(records.get(_EXPIRED, b""))
    return [each for each in found if isinstance(each, int)] if isinstance(found, list) else []


def put_final_expiries(expiries: Iterable[int]) -> Write:
    return _put(Table.TRUST, _EXPIRED, sorted(expiries))


InvitationFields = tuple[str, int, int, bool, tuple[NodeId, ...], bool]


def read_invitations(records: Records) -> Iterator[InvitationFields]:
    """Yield each stored invitation to join the cluster.

    The fields are: id, maximum uses, expiry time, whether it grants the CA key, the nodes that used it, and whether it
    is revoked.
    """
    for id, raw in _under(_INVITATION, records):
        match unpack_or_none(raw):
            case [int(uses_max), int(expires_s), bool(vouches), list(admitted), bool(is_revoked), *_]:
                yield id, uses_max, expires_s, vouches, tuple(filter(is_node_id, admitted)), is_revoked


def put_invitation(fields: InvitationFields) -> Write:
    return _put(Table.TRUST, _INVITATION + fields[0], fields[1:])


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
