"""``gary doctor`` fails while a service has no healthy replica, and only warns while others still serve."""

import pytest

from gary.runtime.memory import Behaviour
from gary.spec import Mount, MountType, Partition, Service, Spec
from simulations.cluster import Cluster
from simulations.host import Host
from tests.simulations.support import cluster_of, settled

DB = Service("db", image="db", mounts=(Mount(MountType.VOLUME, "data", "/data"),), partition=Partition.HOLD)
SHOP = Spec("shop", (DB, Service("web", image="web", replicas=2)))


def container_of(cluster: Cluster, slot: str) -> tuple[Host, str]:
    present = ((host, each) for host in cluster.hosts for each in host.engine.present(cluster.clock.now))
    return next((host, each.id) for host, each in present if each.labels.slot == slot)


def findings(cluster: Cluster, verdict: str) -> list[str]:
    rows = cluster.answer(cluster.live()[0], "doctor")["findings"]
    return [row["what"] for row in rows if row["check"] == "applications" and row["verdict"] == verdict]


@pytest.mark.parametrize("cause", ["lost host", "stopped by hand", "cannot start"])
def test_doctor_fails_while_a_database_has_no_running_replica(cause):
    cluster = settled(cluster_of(3, 1), SHOP)
    host, id = container_of(cluster, "db/1")
    if cause == "lost host":
        cluster.kill(host)
    elif cause == "stopped by hand":
        host.engine.stop_by_hand(id, cluster.clock.now)
    else:
        host.engine.behave("db", Behaviour(refusal="no such device"))
        host.engine.crash(id, cluster.clock.now)
        host.engine.vanish(id)
    cluster.run(20.0)
    assert findings(cluster, "problem") == ["shop/db has no healthy replica"]


def test_doctor_only_warns_while_another_replica_serves():
    cluster = settled(cluster_of(3, 1), SHOP)
    host, id = container_of(cluster, "web/1")
    host.engine.stop_by_hand(id, cluster.clock.now)
    cluster.run(5.0)
    assert (findings(cluster, "problem"), findings(cluster, "warning")) == ([], ["shop is degraded"])
