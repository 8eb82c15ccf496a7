"""Load the node's identity from disk at startup, or create a new identity if the disk has none."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace

from gary.core.access.trust.keys import SEED_SIZE_BYTES, KeyPair, node_id_of
from gary.core.access.trust.ledger_entries import expels
from gary.core.storage.stored_records import (
    drop_peer,
    has_trust_state,
    put_cluster,
    put_epoch,
    put_expelled,
    put_host_boot,
    put_ids,
    put_peer,
    put_seed,
    read_expelled,
    read_host_boot,
    read_node,
    read_peer_names,
    read_peers,
    read_statements,
)
from gary.model import formats
from gary.model.errors import StorageFailed
from gary.model.identity import NodeId
from gary.storage.base import DeleteRecord, Need, Stored, Table, Write
from gossip import Peer

CLUSTER_ID_SIZE_BYTES = 16
SECRET_SIZE_BYTES = 32
EPOCH_MAX = 2**48
"""A stored boot epoch at or above this limit is treated as corrupt."""
EPOCH_RAISED_MAX = 2**40
"""The limit to which peers can raise this node's boot epoch, so that a peer cannot exhaust the range."""


@dataclass(frozen=True, slots=True)
class Boot:
    """The identity and cluster membership with which a node starts.

    - ``key``: the key pair that identifies the node.
    - ``epoch``: the boot epoch, which increases with every agent start.
    - ``secret``: the cluster's secret, which turns deployment names into ids.
    - ``is_founded``: the disk has the node's certificates. Otherwise ``trust.state.founding_writes`` must create them.
    - ``former``: the node ids that this host had before its disk was lost.
    - ``unwritten``, ``failure``: the startup writes that failed, and the error.
    - ``host_epoch``: the epoch of the first agent start since the host booted; 0 if no reboot is known. Containers
      reported in earlier epochs died in the reboot.
    - ``was_expelled``: the node was expelled from a cluster whose records it has lost. It must not resume the
      deployments of that cluster.
    """

    key: KeyPair
    epoch: int
    cluster: bytes
    secret: bytes = field(repr=False)
    is_founded: bool = True
    former: tuple[NodeId, ...] = ()
    peers: tuple[Peer, ...] = ()
    peer_names: Mapping[NodeId, str] = field(default_factory=dict)
    unwritten: tuple[Write, ...] = field(default=(), repr=False)
    failure: str = ""
    host_epoch: int = 0
    was_expelled: bool = False

    @property
    def node(self) -> NodeId:
        return node_id_of(self.key.public)


def boot(stored: Stored, entropy: Callable[[int], bytes], boot_id: str = "") -> tuple[Boot, list[Write]]:
    """Return the node's identity for this start, and the writes that must be on disk before it contacts any peer.

    An unreadable record counts as missing: the node then gets a new identity, and its peers treat it as a new node.
    ``boot_id`` changes each time the host boots, and is empty if unknown. The writes also lock out the releases that
    cannot read what this one stores.
    """
    node = read_node(stored.records[Table.NODE])
    is_known = len(node.seed) == SEED_SIZE_BYTES and 0 < node.epoch < EPOCH_MAX
    epoch = node.epoch + 1 if is_known else 1
    seed = node.seed if is_known else entropy(SEED_SIZE_BYTES)
    key = KeyPair(seed)
    own = node_id_of(key.public)
    former = tuple(id for id in node.ids if id != own)
    trust = stored.records[Table.TRUST]
    cluster, secret = node.cluster, node.secret
    is_enrolled = len(cluster) == CLUSTER_ID_SIZE_BYTES and len(secret) == SECRET_SIZE_BYTES
    is_founded = is_known and is_enrolled and has_trust_state(trust)
    if not is_founded:
        cluster, secret = entropy(CLUSTER_ID_SIZE_BYTES), entropy(SECRET_SIZE_BYTES)
    # An expelled node that leaves deletes its key and its cluster. One with a corrupt key is still that node.
    previous = node.ids[0] if not is_known and is_enrolled and node.ids else own
    loses_expulsion = not is_founded and any(expels(raw, previous) for _, raw in read_statements(trust))
    was_expelled = loses_expulsion or read_expelled(stored.records[Table.NODE]) == previous
    peers = tuple(Peer(id, address) for id, address in read_peers(stored.records[Table.PEER]).items() if id != own)
    host_epoch = _host_epoch(stored, boot_id, epoch)
    writes: list[Write] = [
        put_seed(seed),
        put_epoch(epoch),
        *([put_host_boot(boot_id, host_epoch, epoch)] if boot_id else []),
        *put_cluster(cluster, secret),
        put_ids((own, *former)),
        Need(formats.READS),
        *([put_expelled(own)] if was_expelled else []),
        *([] if is_founded else [DeleteRecord(Table.TRUST, name) for name in sorted(trust)]),
    ]
    names = read_peer_names(stored.records[Table.NODE])
    identity = Boot(
        key, epoch, cluster, secret, is_founded, former, peers, names, host_epoch=host_epoch, was_expelled=was_expelled
    )
    return identity, writes


def _host_epoch(stored: Stored, boot_id: str, epoch: int) -> int:
    recorded = read_host_boot(stored.records[Table.NODE])
    if recorded is None or not boot_id:
        return 0
    last_boot_id, host_epoch, last_epoch = recorded
    if last_boot_id == boot_id:
        return host_epoch if last_epoch < epoch else 0
    # An agent that did not know the boot ID may have started containers since the boot.
    return epoch if last_epoch == epoch - 1 else 0


def refused(identity: Boot, writes: Sequence[Write], error: StorageFailed) -> Boot:
    """Return ``identity`` with the startup ``writes`` marked as failed, so that the agent retries them.

    Raises ``StorageFailed`` for a new node, which would get a different identity at its next start.
    """
    if not identity.is_founded:
        raise StorageFailed(
            f"{error}; a new node must save its identity before it starts: free up space or repair the disk"
        ) from error
    return replace(identity, unwritten=tuple(writes), failure=str(error))


def peer_writes(before: dict[NodeId, str], peers: dict[NodeId, str]) -> list[Write]:
    """Return the disk writes that change the stored peer list from ``before`` to ``peers``."""
    gone = [drop_peer(node) for node in sorted(before) if node not in peers]
    changed = [node for node in sorted(peers) if before.get(node) != peers[node]]
    return gone + [put_peer(node, peers[node]) for node in changed]
