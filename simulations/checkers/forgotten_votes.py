"""Find the votes that a rolled-back disk has undone. The failover protocol assumes that a stored vote stays stored."""

from __future__ import annotations

from gary.core.replication.failover.protocol import NO_TERM, Voter
from gary.core.replication.failover.records import decode_saved
from gary.core.storage.stored_records import read_groups, unpack
from gary.storage.base import Table
from gary.storage.memory import MemoryStorage
from gary.volumes.replication.snapshots import Store
from simulations.cluster import Cluster
from simulations.host import Host


def has_forgotten_successor(cluster: Cluster, home: Host, store: Store) -> bool:
    """Whether a voter of ``home`` had stored a later term, and lost that when a fault rolled its disk back."""
    rollbacks = [each for host in cluster.hosts for each in host.rollbacks]
    if not rollbacks or (own := _stored_voter(home.storage, store)) is None:
        return False
    for before, after in rollbacks:
        lost, kept = _stored_voter(before, store), _stored_voter(after, store)
        if lost and lost.node in own.record.all_voters and (kept.term if kept else NO_TERM) <= own.term < lost.term:
            return True
    return False


def _stored_voter(storage: MemoryStorage, store: Store) -> Voter | None:
    for deployment, group, raw in read_groups(storage.load().records[Table.DEPLOYMENT]):
        if (deployment, group) == (store.deployment, store.group):
            return decode_saved(deployment, group, unpack(raw)).voter
    return None
