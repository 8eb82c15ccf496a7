"""Check that a node writes promises only for itself (rule 1)."""

from __future__ import annotations

from collections.abc import Sequence

from crdt import Replica
from gary.core.deployments.documents.document_entries import BREAKS, CARRIED, MAPS, PROMISES
from gary.storage.base import AppendChanges, PutSnapshot, Write
from simulations.checkers.base import Checker
from simulations.cluster import Cluster
from simulations.host import Host

_NODE_SIZE_BYTES = 16
_READER = b"\xfe" * 24
_OWN = frozenset({PROMISES, BREAKS, CARRIED})
"""The document maps whose keys start with the ID of the only node that may write them."""


class Writers(Checker):
    """Checks the author of every document change written to any disk. An actor ID starts with its node's ID."""

    name = "one writer"
    about = "each node's promises are written only by that node"

    def __init__(self) -> None:
        super().__init__()
        self._replicas: dict[str, Replica] = {}
        self._snapshots: set[bytes] = set()
        self._violations: list[str] = []

    def wrote(self, cluster: Cluster, host: Host, writes: Sequence[Write]) -> None:
        for write in writes:
            match write:
                case PutSnapshot(id, snapshot) if snapshot not in self._snapshots:
                    self._snapshots.add(snapshot)
                    self._replicas[id] = Replica.load(_READER, MAPS, snapshot, permit=self._check_author)
                case AppendChanges(id, changes):
                    replica = self._replicas.get(id)
                    if replica is None:
                        replica = self._replicas[id] = Replica(_READER, MAPS)
                    replica.apply(changes, self._check_author)
                case _:
                    continue
            for violation in self._violations:
                self.found(cluster, f"{violation} (found on the disk of {host.name})")
            self._violations.clear()

    def _check_author(self, actor: bytes, name: str, key: str, before: bytes | None, after: bytes) -> str | None:
        author, owner = actor[:_NODE_SIZE_BYTES].hex(), key.partition("/")[0]
        if name in _OWN and owner != author:
            self._violations.append(f"node {author[:6]} wrote {name}/{key[:6]}, which belongs to another node")
        return None
