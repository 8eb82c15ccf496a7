"""A paused or CPU-starved agent starts no unnecessary containers, and real host failures still cause failover."""

import pytest

from simulations.cluster import Cluster
from simulations.host import Host
from tests.simulations.support import SEEDS, app, cluster_of, has_all, is_whole, per_host, runs, settled

seeds = pytest.mark.parametrize("seed", SEEDS)


def five_hosts_with_ten_replicas(seed: int) -> Cluster:
    cluster = settled(cluster_of(5, seed), app(10))
    assert cluster.run_until(lambda: runs(cluster, 10), 5.0)
    cluster.run(5.0)
    return cluster


@pytest.mark.long
@seeds
@pytest.mark.parametrize("duration_s", [1.0, 3.0, 10.0, 60.0])
def test_a_paused_agent_starts_nothing_when_it_resumes(seed: int, duration_s: float) -> None:
    cluster = five_hosts_with_ten_replicas(seed)
    paused = cluster.hosts[seed]
    own_slots = {slot for slot, where in cluster.running().items() if paused.name in where}
    cluster.pause(paused)
    cluster.run(duration_s)
    before = cluster.started()
    elsewhere = {slot for slot, where in cluster.running().items() if where != [paused.name]}
    cluster.resume(paused)
    cluster.run(20.0)
    assert set(cluster.started()) <= set(before)
    assert cluster.run_until(lambda: runs(cluster, 10), 30.0)
    if duration_s <= 1.0:
        assert own_slots.isdisjoint(elsewhere)


@pytest.mark.long
@seeds
def test_an_agent_that_is_starved_for_a_minute_causes_no_replacement(seed: int) -> None:
    cluster = five_hosts_with_ten_replicas(seed)
    before = cluster.started()
    starved = cluster.hosts[seed]
    replicas_per_host = per_host(cluster)
    starved.late_s = 1.0
    cluster.run(60.0)
    starved.late_s = 0.0
    cluster.run(20.0)
    replaced = set(cluster.started()) - set(before)
    # Other nodes may declare the starved node dead and take over its slots, but it takes over none of theirs.
    assert not {id for id in replaced if cluster_host(cluster, id) is starved}
    assert cluster.run_until(lambda: runs(cluster, 10), 30.0)
    assert replicas_per_host[starved.name] == 2


def cluster_host(cluster: Cluster, container: str) -> Host:
    now = cluster.clock.now
    return next(host for host in cluster.hosts if any(present.id == container for present in host.engine.present(now)))


@seeds
def test_failover_completes_in_time_while_another_member_is_paused(seed: int) -> None:
    cluster = five_hosts_with_ten_replicas(seed)
    paused, victim = cluster.hosts[seed], cluster.hosts[seed + 1]
    cluster.pause(paused)
    cluster.kill(victim)
    others = [host for host in cluster.hosts if host not in (paused, victim)]
    assert cluster.run_until(lambda: has_all(cluster, 10, [*others, paused]), 8.0)
    cluster.resume(paused)
    assert cluster.run_until(lambda: runs(cluster, 10) and is_whole(cluster, paused), 30.0)


@pytest.mark.long
@seeds
def test_the_last_surviving_node_takes_over_all_slots_without_confirmation_from_peers(seed: int) -> None:
    cluster = five_hosts_with_ten_replicas(seed)
    last = cluster.hosts[seed]
    for host in cluster.hosts:
        if host is not last:
            cluster.kill(host)
    assert cluster.run_until(lambda: runs(cluster, 10), 14.0)
