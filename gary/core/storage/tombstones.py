"""Tombstones: the record that a deployment was removed. Only the ids of its removed instances are kept.

Another record tells a returning member whether the removal has discarded its last command. Two more serve
``gary remove --volumes``; see ``gary.core.commands.volumes.purger``.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import NamedTuple

from gary.core.storage.stored_records import put_sets, put_tombstone, read_sets, read_tombstone
from gary.model.identity import DeploymentId, NodeId
from gary.storage.base import PutRecord, Write

_PURGE, _RECEIVED, USES = "purge/", "received/", "instances/"
REMOVALS_MAX = 8
DIGESTS_MAX = 64
"""Of how many removals a node keeps what they had received. The last one is kept even if it has more digests."""


class Purge(NamedTuple):
    """The order to delete the data of the ``instances`` with these digests, which ``hosts`` have yet to carry out.

    ``spared``: the hashes of the names that stay.
    """

    instances: frozenset[str] = frozenset()
    spared: frozenset[str] = frozenset()
    hosts: frozenset[NodeId] = frozenset()


class Uses(NamedTuple):
    """The digests of the ``instances`` whose data this host may have, and the keys of their ``creators``."""

    instances: frozenset[str] = frozenset()
    creators: frozenset[str] = frozenset()


class Tombstones:
    """The removed deployments that this node knows of.

    ``records``, ``of_deployments``: the tables ``tombstone`` and ``deployment`` when the agent started.
    """

    def __init__(self, records: Mapping[str, bytes], of_deployments: Mapping[str, bytes] | None = None) -> None:
        self.purges = {id: Purge(*sets) for id, sets in read_sets(_PURGE, of_deployments or {}, 3)}
        self.expected: dict[DeploymentId, float] = {}
        """Until when this node expects a purge of each of these deployments."""
        self._uses = {id: Uses(*sets) for id, sets in read_sets(USES, of_deployments or {}, 2)}
        self._received = dict(read_sets(_RECEIVED, of_deployments or {}, REMOVALS_MAX))
        self._instances = {id: read_tombstone(raw) for id, raw in records.items()}

    def __contains__(self, deployment: object) -> bool:
        return deployment in self._instances

    def __iter__(self) -> Iterator[DeploymentId]:
        return iter(self._instances)

    def instances(self, deployment: DeploymentId) -> tuple[str, ...]:
        """Return the ids of the instances of ``deployment`` that are known to be removed."""
        return self._instances.get(deployment, ())

    def add(self, deployment: DeploymentId, instances: Iterable[str]) -> PutRecord:
        """Mark these instances of ``deployment`` as removed, and return the disk write that saves this."""
        known = sorted({*self.instances(deployment), *instances})
        self._instances[deployment] = tuple(known)
        return put_tombstone(deployment, known)

    def note_received(self, deployment: DeploymentId, digests: frozenset[str]) -> Write:
        """Earlier removals are kept too, because a member that is away may have missed several."""
        kept = [digests, *self._received.get(deployment, ())][:REMOVALS_MAX]
        while kept[1:] and len(digests.union(*kept)) > DIGESTS_MAX:
            kept.pop()
        self._received[deployment] = kept + [frozenset()] * (REMOVALS_MAX - len(kept))
        return put_sets(_RECEIVED + deployment, self._received[deployment])

    def received(self, deployment: DeploymentId) -> tuple[str, ...]:
        """Return ``State.received_by_remover`` of the last removals."""
        return tuple(sorted(frozenset[str]().union(*self._received.get(deployment, ()))))

    def note_uses(self, deployment: DeploymentId, digests: Iterable[str], creators: Iterable[str]) -> Write:
        self._uses[deployment] = Uses(frozenset(digests), frozenset(creators))
        return put_sets(USES + deployment, self._uses[deployment])

    def uses(self, deployment: DeploymentId) -> Uses:
        return self._uses.get(deployment, Uses())

    def add_purge(self, deployment: DeploymentId, purge: Purge) -> Write:
        known = self.purges.get(deployment, Purge())
        return self._put_purge(deployment, Purge(*(old | new for old, new in zip(known, purge, strict=True))))

    def end_purge(self, deployment: DeploymentId, host: NodeId) -> Write:
        purge = self.purges[deployment]
        return self._put_purge(deployment, purge._replace(hosts=purge.hosts - {host}))

    def _put_purge(self, deployment: DeploymentId, purge: Purge) -> Write:
        self.purges[deployment] = purge
        if not purge.hosts:
            del self.purges[deployment]
        return put_sets(_PURGE + deployment, purge if purge.hosts else ())

    def awaits(self, deployment: DeploymentId, host: NodeId) -> bool:
        return deployment in self.purges and host in self.purges[deployment].hosts
