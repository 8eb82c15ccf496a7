"""Simulated agents on high-latency, lossy links, with the ``wan`` membership profile and with the defaults."""

from dataclasses import replace

import pytest

from gossip import PROFILES, Status
from simulations.cluster import Cluster
from simulations.network import Impairment, Link
from tests.simulations.support import SEEDS, app, cluster_of, is_whole, runs, settled, soak

seeds = pytest.mark.parametrize("seed", SEEDS)
FAR = Link(delay_s=(0.04, 0.15), loss=0.01)


def five_far_apart(seed: int) -> Cluster:
    cluster = Cluster(5, seed, swim=PROFILES["wan"], link=FAR)
    cluster.join_all()
    assert cluster.run_until(cluster.sees_all, 60.0)
    cluster.run(5.0)
    return cluster


@seeds
def test_distant_members_are_not_falsely_declared_dead_in_ten_minutes(seed: int) -> None:
    cluster = five_far_apart(seed)
    for _ in range(60):
        cluster.run(10.0)
        for host in cluster.hosts:
            assert host.agent is not None
            statuses = {member.status for member in host.agent.swim.members()}
            assert statuses <= {Status.ALIVE, Status.SUSPECT}


@pytest.mark.long
@seeds
def test_distant_members_deploy_and_recover_from_a_host_failure(seed: int) -> None:
    cluster = settled(five_far_apart(seed), app(10))
    cluster.run(30.0)
    assert runs(cluster, 10)
    cluster.kill(cluster.hosts[seed])
    assert cluster.run_until(lambda: runs(cluster, 10), 40.0)
    cluster.run(60.0)
    assert runs(cluster, 10)
    assert is_whole(cluster, cluster.hosts[0])


def path_of(round_trip_s: float) -> Link:
    return Link(delay_s=(round_trip_s / 2, round_trip_s / 2 + 0.002))


def total(cluster: Cluster, counter: str) -> int:
    return sum(host.agent.swim.counters().get(counter, 0) for host in cluster.hosts if host.agent is not None)


@pytest.mark.long
@pytest.mark.parametrize("round_trip_s", [0.3, soak(0.12)])
def test_the_defaults_suit_distant_members(round_trip_s: float) -> None:
    cluster = settled(cluster_of(5, 1, link=path_of(round_trip_s)), app(5))
    cluster.run(10.0)
    indirect = total(cluster, "probes_indirect")
    cluster.run(30.0)
    assert total(cluster, "probes_indirect") == indirect
    assert total(cluster, "deaths_declared") == 0
    cluster.kill(cluster.hosts[1])
    assert cluster.run_until(lambda: runs(cluster, 5), 30.0)


@pytest.mark.long
@pytest.mark.parametrize("count", [3, soak(2), soak(5)])
def test_no_member_is_declared_dead_when_the_queues_of_a_slow_link_fill_up(count: int) -> None:
    """Each direction suddenly queues for up to a second, and loses packets that TCP must send again."""
    cluster = cluster_of(count, 1, link=path_of(0.12))
    far = cluster.hosts[1].address
    for _ in range(5):
        cluster.run(10.0)
        empty = cluster.network.impair(
            Impairment(lambda a, b: far in (a, b), lambda link: replace(link, delay_s=(0.5, 1.06), stalls=0.05))
        )
        cluster.run(15.0)
        empty()
    assert total(cluster, "deaths_declared") == 0
