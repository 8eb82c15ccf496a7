"""The backoff after a search that has found no host delays only the same search."""

from __future__ import annotations

from dataclasses import replace

from gary.spec import Constraint
from tests.simulations.support import app, cluster_of, is_whole

LONG_BACKOFF_S = 330.0


def with_worker_on(hostname):
    shop = app(1)
    worker = replace(shop.services[0], name="worker", constraints=(Constraint("node.hostname", True, hostname),))
    return replace(shop, services=(*shop.services, worker))


def backing_off():
    """Return a cluster that has been looking for the worker's host for minutes."""
    cluster = cluster_of(4, 1)
    assert cluster.deploy(cluster.hosts[0], with_worker_on("missing")).error is None
    cluster.run(LONG_BACKOFF_S)
    assert list(cluster.running()) == ["web/1"]
    return cluster


def test_a_corrected_file_is_placed_at_once():
    cluster = backing_off()
    assert cluster.deploy(cluster.hosts[0], with_worker_on("n1")).error is None
    assert cluster.run_until(lambda: is_whole(cluster, cluster.hosts[0]), 5.0, 0.5)


def test_a_replica_without_a_host_does_not_delay_the_failover_of_another():
    cluster = backing_off()
    (lost,) = (host for host in cluster.hosts if host.name in cluster.running()["web/1"])
    cluster.kill(lost)
    assert cluster.run_until(lambda: "web/1" in cluster.running(), 12.0, 0.5)


def test_a_replica_that_was_removed_from_the_file_does_not_delay_a_later_failover():
    cluster = backing_off()
    assert cluster.deploy(cluster.hosts[0], app(1)).error is None
    cluster.run(5.0)
    (lost,) = (host for host in cluster.hosts if host.name in cluster.running()["web/1"])
    cluster.kill(lost)
    assert cluster.run_until(lambda: "web/1" in cluster.running(), 12.0, 0.5)
