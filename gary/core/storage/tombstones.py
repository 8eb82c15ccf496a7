"""Tombstones: the record that a deployment was removed. Only the ids of its removed instances are kept."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping

from gary.core.storage.stored_records import put_tombstone, read_tombstone
from gary.model.identity import DeploymentId
from gary.storage.base import PutRecord


class Tombstones:
    """The removed deployments that this node knows of. ``records``: the tombstones on disk when the agent started."""

    def __init__(self, records: Mapping[str, bytes]) -> None:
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
