"""Tests for the failure of an agent while its host and containers keep running."""

from __future__ import annotations

import pytest

from gary.core.io.io_requests import Dial, RequestIo
from gary.core.nodes.agent_restart_grace import WAIT_S
from simulations.cluster import Cluster
from simulations.host import Host
from tests.simulations.support import SEEDS, app, cluster_of, has_all, is_whole, runs, settled

seeds = pytest.mark.parametrize("seed", SEEDS)
HOST_FAILOVER_S = 6.0
"""The maximum failover time after a host fails (see ``test_losing_hosts``)."""


def five_with_ten(seed: int, **options: float) -> tuple[Cluster, Host, list[Host]]:
    """Return a cluster of five hosts with ten replicas, one of its hosts, and the other hosts."""
    cluster = settled(cluster_of(5, seed, **options), app(10))
    return cluster, cluster.hosts[2], [host for host in cluster.hosts if host is not cluster.hosts[2]]


def healed_after_s(cluster: Cluster, others: list[Host], timeout_s: float) -> float:
    """Run until all replicas run on ``others``, and return the elapsed time."""
    begin = cluster.clock.now
    assert cluster.run_until(lambda: has_all(cluster, 10, others), timeout_s)
    return cluster.clock.now - begin


@pytest.mark.long
@seeds
def test_an_agent_that_returns_within_the_grace_period_causes_no_duplicate_or_restart(seed: int) -> None:
    cluster, host, _ = five_with_ten(seed)
    before = cluster.started()
    cluster.kill(host, with_host=False)
    for _ in range(10):
        cluster.run(1.0)
        assert cluster.started() == before
    cluster.start(host)
    cluster.run(WAIT_S)
    assert cluster.started() == before
    assert all(is_whole(cluster, each) for each in cluster.hosts)


@seeds
def test_a_witness_that_is_invited_during_the_grace_period_also_waits(seed: int) -> None:
    cluster = settled(cluster_of(8, seed), app(3))
    before, members = cluster.started(), member_names(cluster)
    host = next(host for host in cluster.hosts if any(host.name in where for where in cluster.running().values()))
    cluster.kill(host, with_host=False)
    for _ in range(20):
        cluster.run(1.0)
        assert cluster.started() == before
    assert member_names(cluster) - members, "a new member was invited"


def member_names(cluster: Cluster) -> set[str]:
    return {host.name for host in cluster.live() if host.agent is not None and host.agent.deployments}


@pytest.mark.long
@seeds
@pytest.mark.parametrize("wait_s", [10.0, WAIT_S])
def test_the_replicas_of_an_agent_that_stays_down_are_replaced_once_after_the_grace_period(
    seed: int, wait_s: float
) -> None:
    cluster, host, others = five_with_ten(seed, agent_wait_s=wait_s)
    cluster.kill(host, with_host=False)
    cluster.run(wait_s)
    assert runs(cluster, 10), "no replica has been replaced yet"
    assert healed_after_s(cluster, others, HOST_FAILOVER_S) > 0.0
    for _ in range(10):
        cluster.run(1.0)
        assert runs(cluster, 10, others), "each replica was replaced by only one node"


@pytest.mark.long
@seeds
def test_the_grace_period_ends_when_the_host_fails_too(seed: int) -> None:
    cluster, host, others = five_with_ten(seed)
    cluster.kill(host, with_host=False)
    cluster.run(10.0)
    assert runs(cluster, 10)
    cluster.kill(host)
    assert healed_after_s(cluster, others, 10.0) < WAIT_S - 10.0


@pytest.mark.long
@seeds
def test_the_grace_period_does_not_delay_failover_when_the_whole_host_fails(seed: int) -> None:
    times = []
    for wait_s in (0.0, WAIT_S):
        cluster, host, others = five_with_ten(seed, agent_wait_s=wait_s)
        cluster.kill(host)
        times.append(healed_after_s(cluster, others, HOST_FAILOVER_S))
    assert times[0] == pytest.approx(times[1], abs=0.5)


@pytest.mark.long
@seeds
def test_a_partitioned_host_gets_no_grace_period(seed: int) -> None:
    cluster, host, others = five_with_ten(seed)
    cluster.cut(host)
    healed_after_s(cluster, others, HOST_FAILOVER_S)


@pytest.mark.long
@seeds
def test_a_frozen_agent_gets_no_grace_period(seed: int) -> None:
    cluster, host, others = five_with_ten(seed)
    cluster.pause(host)
    healed_after_s(cluster, others, HOST_FAILOVER_S)


@pytest.mark.long
@seeds
def test_nodes_that_share_an_ip_address_get_no_grace_period(seed: int) -> None:
    cluster = Cluster(4, seed)
    for number, host in enumerate(cluster.hosts):
        host.address = f"10.0.0.1:{7946 + 2 * number}"
    cluster.join_all()
    assert cluster.run_until(cluster.sees_all, 30.0)
    settled(cluster, app(10))
    cluster.kill(cluster.hosts[2], with_host=False)
    healed_after_s(cluster, [*cluster.hosts[:2], cluster.hosts[3]], HOST_FAILOVER_S)


@pytest.mark.long
@seeds
def test_hosts_are_probed_only_during_a_grace_period(seed: int) -> None:
    probes = []
    cluster, host, _ = five_with_ten(seed, agent_wait_s=5.0)

    def note(by, effect):
        if isinstance(effect.question, Dial):
            probes.append(by.name)

    cluster.driver.watch(RequestIo, note)
    cluster.run(30.0)
    assert probes == []
    cluster.kill(host, with_host=False)
    cluster.run(15.0)
    assert 0 < len(probes) <= 4 * 4, "each of the other nodes probed every two seconds"
    probes.clear()
    cluster.run(60.0)
    assert probes == []
