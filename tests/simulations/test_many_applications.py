"""Hosts accept many idle containers, and an event costs work only for the deployments that it concerns."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace

import pytest

from gary.core.deployments.deployment import Deployment
from gary.core.network_cache import NetworkCache, NetworkPart, combined_networks
from gary.core.networking import Networking
from gary.runtime.memory import DEFAULT_CAPACITY
from gary.spec import Resources, Service, Spec
from simulations.cluster import Cluster
from simulations.run import Run
from simulations.scenarios.library import Overrides, find
from tests.simulations.support import app, cluster_of, per_host, runs, settled

pytestmark = pytest.mark.long


def cluster_with(*cpus):
    cluster = Cluster(len(cpus), 1)
    for host, count in zip(cluster.hosts, cpus, strict=True):
        host.engine._capacity = replace(DEFAULT_CAPACITY, cpus=count)
    cluster.form()
    cluster.run(3.0)
    return cluster


def running(hosts, cluster):
    return [len(host.engine.living(cluster.clock.now)) for host in hosts]


def test_an_idle_survivor_with_two_cpus_runs_all_fifty_replicas():
    cluster = settled(cluster_with(2.0, 2.0), app(50))
    cluster.kill(cluster.hosts[1])
    assert cluster.run_until(lambda: runs(cluster, 50), 60.0, 1.0)


def test_cpu_reservations_fill_a_host_only_for_services_that_reserve_cpus():
    cluster = cluster_with(2.0)
    cluster.deploy(cluster.hosts[0], app(3, name="reserving", resources=Resources(reserve_cpus=1.0)))
    cluster.run(10.0)
    assert per_host(cluster) == {"n0": 2}
    settled(cluster, app(5))


def test_applications_deployed_on_one_host_spread_in_proportion_to_the_cpus():
    cluster = cluster_with(1.0, 1.0, 2.0)
    for number in range(32):
        cluster.deploy(cluster.hosts[0], app(1, name=f"app{number}"))
        cluster.run(0.5)
    cluster.run(3.0)
    assert running(cluster.hosts, cluster) == [8, 8, 16]


def healing_work(applications, monkeypatch):
    """Return the evaluations and the computed network configurations per container that fails over."""
    cluster = cluster_of(4, 1, has_private_networks=True)
    for number in range(applications):
        spec = Spec(f"app{number}", (Service("web", image="img"), Service("db", image="img")))
        cluster.deploy(cluster.hosts[number % 4], spec)
        cluster.run(0.3)
    cluster.run(15.0)
    *survivors, victim = cluster.hosts
    (lost,), work = running([victim], cluster), Counter()

    def counted(real, name):
        return lambda *arguments: work.update([name]) or real(*arguments)

    with monkeypatch.context() as patch:
        patch.setattr(Deployment, "evaluate", counted(Deployment.evaluate, "evaluations"))
        patch.setattr(NetworkPart, "__init__", counted(NetworkPart.__init__, "networks"))
        cluster.kill(victim)
        assert cluster.run_until(lambda: sum(running(survivors, cluster)) == 2 * applications, 30.0, 0.5)
        cluster.run(5.0)
    return {name: count / lost for name, count in work.items()}


def test_the_work_per_healed_container_does_not_grow_with_the_number_of_applications(monkeypatch):
    few, many = healing_work(8, monkeypatch), healing_work(40, monkeypatch)
    assert many["evaluations"] < 1.3 * few["evaluations"]
    assert many["networks"] < 1.3 * few["networks"]


def test_cached_networks_always_equal_freshly_computed_ones(monkeypatch):
    real, compared = Networking.networks, []

    def networks(self):
        fresh = NetworkCache(self._swim.node, self._cluster, self._deployments, self._shared.of)
        compared.append((real(self), combined_networks(fresh.parts().values())))
        return compared[-1][0]

    monkeypatch.setattr(Networking, "networks", networks)
    assert Run(Overrides(seed=1).apply(find("bad-day"))).run_to_completion().findings == []
    assert sum(bool(cached) for cached, _ in compared) > 100
    assert [cached for cached, fresh in compared if cached != fresh] == []
