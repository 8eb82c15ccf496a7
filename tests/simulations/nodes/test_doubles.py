"""No slot runs twice while the members are connected: a returning host takes no slots from the others."""

from __future__ import annotations

import pytest

from simulations.cluster import Cluster
from simulations.host import Host
from tests.simulations.support import SEEDS, app, cluster_of, has_all, is_whole, settled

seeds = pytest.mark.parametrize("seed", SEEDS)


def doubles(cluster: Cluster, seconds: float) -> set[str]:
    """Run the cluster for ``seconds``, and return the slots that ran twice at any time."""
    found: set[str] = set()
    for _ in range(round(seconds / 0.1)):
        cluster.run(0.1)
        found |= {slot for slot, where in cluster.running().items() if len(where) > 1}
    return found


def others(cluster: Cluster, *down: Host) -> list[Host]:
    return [host for host in cluster.hosts if host not in down]


@pytest.mark.long
@seeds
@pytest.mark.parametrize("index", [0, 3])
def test_a_host_that_died_right_after_a_deployment_takes_nothing_back_when_it_returns(seed: int, index: int) -> None:
    cluster = cluster_of(5, seed)
    assert cluster.deploy(cluster.hosts[0], app(10)).error is None
    cluster.run(2.0)
    down = cluster.hosts[index]
    cluster.kill(down)
    assert cluster.run_until(lambda: has_all(cluster, 10, others(cluster, down)), 10.0)
    cluster.run(5.0)
    before = cluster.started()
    cluster.start(down)
    assert doubles(cluster, 20.0) == set()
    assert cluster.started() == before
    assert all(is_whole(cluster, host) for host in cluster.hosts)


@pytest.mark.long
@seeds
def test_hosts_that_return_together_do_not_take_back_slots_based_on_their_stale_documents(seed: int) -> None:
    cluster = settled(cluster_of(6, seed), app(12))
    down = cluster.hosts[:3]
    for host in down:
        cluster.kill(host)
    assert cluster.run_until(lambda: has_all(cluster, 12, others(cluster, *down)), 15.0)
    cluster.run(5.0)
    before = cluster.started()
    for host in down:
        cluster.start(host)
    assert doubles(cluster, 20.0) == set()
    assert cluster.started() == before


@seeds
@pytest.mark.parametrize(("count", "back"), [(1, 1), (4, 1), (4, 4)], ids=["alone", "the only one left", "all at once"])
def test_a_host_that_finds_no_running_peer_starts_its_containers_within_seconds(
    seed: int, count: int, back: int
) -> None:
    cluster = settled(cluster_of(count, seed), app(4))
    for host in cluster.hosts:
        cluster.kill(host)
    cluster.run(5.0)
    assert not cluster.running()
    for host in cluster.hosts[:back]:
        cluster.start(host)
    assert cluster.run_until(lambda: len(cluster.running()) >= 4 * back // count, 5.0)
