"""A simulated cluster with a replicated service, for tests."""

from __future__ import annotations

from typing import Any

from gary.runtime.base import ContainerState
from gary.spec import Mount, MountType, Partition, Spec
from gary.spec.replication import Replicate
from simulations.cluster import Cluster
from simulations.content.host_data import Contents, Tree
from simulations.faults.replication import OFTEN
from simulations.host import Host
from tests.simulations.support import Safely, app, cluster_of

VOLUME = Mount(MountType.VOLUME, "data", "/data")


def database(partition: Partition = Partition.FAILOVER, replicate: Replicate | None = OFTEN, **service: Any) -> Spec:
    """Return the application ``shop``, whose only slot ``web/1`` writes to a volume."""
    return app(1, **{"mounts": (VOLUME,), **service}, partition=partition, replicate=replicate)


class Replicated:
    """A cluster with private networks and the safety checkers. Nothing is deployed, unless ``cluster`` is given."""

    def __init__(self, count: int = 3, seed: int = 1, *, cluster: Cluster | None = None, **settings: Any) -> None:
        self.cluster = cluster or cluster_of(count, seed, has_private_networks=True, **settings)
        self.safely = Safely(b"shop")
        self.cluster.watch(self.safely)

    def deploy(self, spec: Spec) -> Host:
        """Deploy ``spec``, wait until a host serves it, and return that host."""
        reply = self.cluster.deploy(self.cluster.live()[0], spec)
        assert reply.error is None, reply.error
        return self.until_served()

    def until_served(self, within_s: float = 60.0, but: Host | None = None) -> Host:
        """Wait until exactly one host has reachable containers, other than ``but``, and return it."""
        assert self.cluster.run_until(lambda: len(self.serving()) == 1 and but not in self.serving(), within_s)
        return self.serving()[0]

    def serving(self) -> list[Host]:
        return serving(self.cluster)

    def holders(self) -> list[Host]:
        """Return the hosts that have a snapshot, which includes the home node."""
        return [host for host in self.cluster.hosts if snapshots(host)]


def serving(cluster: Cluster) -> list[Host]:
    """Return the hosts with a running container that is not frozen, and whose traffic no fence drops."""
    now = cluster.clock.now
    return [
        host
        for host in cluster.hosts
        if any(
            c.state is ContainerState.RUNNING and not c.is_paused and now < host.fenced_from_s(c.id)
            for c in host.engine.present(now)
        )
    ]


def live_data(host: Host) -> Contents:
    """Return the runs whose writes the host's live data contains, oldest first."""
    return tuple(run for store in host.data.stores.values() if store.live for run in _runs(store.live))


def snapshots(host: Host) -> dict[str, Contents]:
    """Return the runs whose writes each of the host's snapshots contains, by name."""
    return {name: _runs(tree) for store in host.data.stores.values() for name, (_, tree) in store.snapshots.items()}


def _runs(tree: Tree) -> Contents:
    return tuple(sorted({run for runs in tree.contents.values() for run in runs}, key=lambda run: run.started_s))
