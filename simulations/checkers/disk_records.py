"""Track what agents write to their disks, as shared data for several checkers."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from functools import lru_cache

import msgpack

from crdt import CorruptReplica, Replica
from gary.core.deployments.documents.document import Document
from gary.core.deployments.documents.document_entries import MAPS
from gary.core.deployments.documents.state import State
from gary.model.identity import DeploymentId, NodeId
from gary.storage.base import AppendChanges, PutRecord, PutSnapshot, StoredDocument, Table, Write
from simulations.checkers.base import Checker
from simulations.cluster import Cluster
from simulations.host import Host

_READER = b"\xff" * 24


class DiskRecords(Checker):
    """Records disk writes for other checkers, and must be registered before them. It reports no violations.

    - ``named``: every node that a deployment's members have ever listed as a member.
    - ``durable``: the checksum of every document change that each host's disk has ever stored.
    - ``hosts``: every host whose disk has ever stored part of a document or its tombstone.
    """

    name = "books"
    about = "records disk writes for the other checks"

    def __init__(self) -> None:
        super().__init__()
        self.named: dict[DeploymentId, set[NodeId]] = {}
        self.durable: dict[tuple[str, DeploymentId], set[bytes]] = {}
        self.hosts: dict[DeploymentId, dict[str, Host]] = {}
        self._disks: dict[tuple[str, DeploymentId], _CachedDocument] = {}

    def wrote(self, cluster: Cluster, host: Host, writes: Sequence[Write]) -> None:
        for write in writes:
            match write:
                case AppendChanges(id, changes):
                    self._record_holder(host, id)
                    self.durable.setdefault((host.name, id), set()).update(map(checksum_of, changes))
                case PutSnapshot(id, snapshot):
                    self._record_holder(host, id)
                    self.durable.setdefault((host.name, id), set()).update(map(checksum_of, changes_in(snapshot)))
                case PutRecord(Table.TOMBSTONE, id):
                    self._record_holder(host, id)

    def _record_holder(self, host: Host, id: DeploymentId) -> None:
        self.hosts.setdefault(id, {})[host.name] = host

    def remember(self, id: DeploymentId, instance: str) -> bool:
        """Whether any disk has a record of this instance of the deployment, including a record of its removal."""
        for host in self.hosts.get(id, {}).values():
            buried, state = removed_instances(host, id), self.on_disk(host, id)
            known = set() if state is None else {generation.instance for generation in state.specs} | state.removed
            if instance in known or instance in buried:
                return True
        return False

    def name_members(self, host: Host, id: DeploymentId) -> None:
        """Add the nodes that the agent on ``host`` lists as members of the deployment to ``named``."""
        deployment = None if host.agent is None else host.agent.deployments.get(id)
        if deployment is not None:
            self.named.setdefault(id, set()).update(deployment.state.members)

    def on_disk(self, host: Host, id: DeploymentId) -> State | None:
        """Return the state of a document as stored on the host's disk. Only newly appended changes are parsed."""
        stored = host.storage.document(id)
        if stored is None:
            return None
        read = self._disks.get((host.name, id))
        if read is None or not read.is_continued_by(stored):
            try:
                replica = Replica.load(_READER, MAPS, stored.snapshot, stored.changes)
            except CorruptReplica:
                return None
            read = _CachedDocument(stored, Document(replica, ""))
        else:
            read.document.replica.apply(stored.changes[len(read.stored.changes) :], lambda *write: None)
            read.stored = stored
        self._disks[host.name, id] = read
        return read.document.state


@dataclass(slots=True)
class _CachedDocument:
    """A cached, parsed copy of a document that was read from a simulated disk."""

    stored: StoredDocument
    document: Document

    def is_continued_by(self, later: StoredDocument) -> bool:
        known = self.stored.changes
        return later.snapshot == self.stored.snapshot and later.changes[: len(known)] == known


def removed_instances(host: Host, id: DeploymentId) -> frozenset[str]:
    """Return the instances of the deployment that the host's disk records as removed."""
    tombstone = host.storage.record(Table.TOMBSTONE, id)
    return frozenset(msgpack.unpackb(tombstone)) if tombstone else frozenset()


def checksum_of(change: bytes) -> bytes:
    """Return the checksum in a change's header. A compressed change with a damaged byte may still be intact."""
    return change[4:8]


@lru_cache(64)
def changes_in(snapshot: bytes) -> tuple[bytes, ...]:
    """Return all changes contained in a document snapshot."""
    return tuple(Replica.load(_READER, MAPS, snapshot).changes_since(()))
