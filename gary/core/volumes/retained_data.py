"""Remember the leftover volumes of deployments that this node no longer takes part in.

A node drops a deployment's document when the deployment is removed or the node leaves it, but the volumes stay. A later
deploy under the same name finds them: this node advertises the opaque deployment id, is invited, and lists its volumes
in the new document.

After a removal, the node also remembers where other nodes have volumes. It advertises those as long as their owners do
not, because the owners have not learned of the removal yet or are down. A later deploy then also finds its copies.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import astuple, replace

from gary.core.deployments.volumes.claims import HomeRecord
from gary.core.storage.stored_records import drop_homes, put_homes, read_homes
from gary.model.identity import DeploymentId, NodeId
from gary.storage.base import Write


class RetainedData:
    """The known locations of volumes that deployments have left behind.

    ``records``: the table ``deployment`` as it was on disk when the agent started. ``deployments``: the ids to
    advertise, because this node has their volumes or reports them for another node.
    """

    def __init__(self, records: Mapping[str, bytes]) -> None:
        self._homes = {id: tuple(HomeRecord(*fields) for fields in homes) for id, homes in read_homes(records).items()}
        self._advertised_by: dict[NodeId, frozenset[DeploymentId]] = {}
        """The deployments for which each peer advertises leftover volumes itself."""
        self._update_deployments()

    def _update_deployments(self) -> None:
        found = (id for id, homes in self._homes.items() if any(self._should_advertise(id, home) for home in homes))
        self.deployments = tuple(sorted(found))

    def _should_advertise(self, deployment: DeploymentId, home: HomeRecord) -> bool:
        return home.node == "" or deployment not in self._advertised_by.get(home.node, ())

    def of(self, deployment: DeploymentId) -> tuple[HomeRecord, ...]:
        return self._homes.get(deployment, ())

    def remember(self, deployment: DeploymentId, homes: Iterable[HomeRecord]) -> list[Write]:
        """Store a deployment's volume locations before its document is dropped. Return the disk writes."""
        kept = tuple(homes)
        if not kept:
            return []
        self._homes[deployment] = kept
        self._update_deployments()
        return [put_homes(deployment, map(astuple, kept))]

    def lose(self, deployment: DeploymentId, volumes: Collection[str]) -> list[Write]:
        """Record that ``volumes`` (mount sources) were deleted from this host. Return the disk writes.

        The name of a slot stands for all its anonymous volumes.
        """

        def without(home: HomeRecord) -> HomeRecord:
            is_adopted = home.is_adopted and home.slot not in volumes
            return replace(home, sources=tuple(set(home.sources) - set(volumes)), is_adopted=is_adopted)

        left = [home if home.node else without(home) for home in self.of(deployment)]
        with_data = (home for home in left if home.node or home.sources or home.is_adopted)
        kept = [replace(home, sources=tuple(sorted(home.sources))) for home in with_data]
        return self.remember(deployment, kept) or self.forget(deployment)

    def keep_only(self, deployment: DeploymentId, stays: Callable[[str], bool]) -> list[Write]:
        """Record that all hosts delete the deployment's data, except the sources that stay. Return the disk writes."""
        homes = self.of(deployment)
        left = (replace(home, sources=tuple(filter(stays, home.sources)), is_adopted=False) for home in homes)
        kept = tuple(home for home in left if home.sources)
        return [] if kept == homes else self.remember(deployment, kept) or self.forget(deployment)

    def record_peer_data(
        self, node: NodeId, deployments: Collection[DeploymentId], *, is_forgotten: bool
    ) -> list[Write]:
        """Record the ``deployments`` for which peer ``node`` advertises leftover volumes. Return the disk writes.

        Volumes that the peer stops advertising count as deleted, unless the peer is merely down or forgotten.
        """
        before, now = self._advertised_by.pop(node, frozenset()), frozenset(deployments)
        if now:
            self._advertised_by[node] = now
        if (before ^ now).isdisjoint(self._homes):
            return []
        self._update_deployments()
        ended = () if is_forgotten else sorted((before - now) & self._homes.keys())
        return [write for id in ended for write in self._lose_home(id, node)]

    def _lose_home(self, deployment: DeploymentId, node: NodeId) -> list[Write]:
        left = [home for home in self.of(deployment) if home.node != node]
        if len(left) == len(self.of(deployment)):
            return []  # The node only advertised the deployment on behalf of another node.
        return self.remember(deployment, left) or self.forget(deployment)

    def forget(self, deployment: DeploymentId) -> list[Write]:
        """Delete a deployment's volume locations, once its document lists them or none remain. Return the writes."""
        if self._homes.pop(deployment, None) is None:
            return []
        self._update_deployments()
        return [drop_homes(deployment)]
