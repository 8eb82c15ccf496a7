"""Whole agents in virtual time: an agent dies alone, and its host and containers live on."""

from __future__ import annotations

import pytest

from gary.core.agent_restart_grace import WAIT_S
from gary.core.io_requests import RequestIo
from simulations.cluster import Cluster
from simulations.host import Host
from tests.simulations.support import SEEDS, app, cluster_of, has_all, is_whole, runs, settled

seeds = pytest.mark.parametrize("seed", SEEDS)
AS_FAST_AS_EVER_S = 6.0
"""What the death of a whole host takes at most (``test_losing_hosts``)."""


def five_with_ten(seed: int, **options: float) -> tuple[Cluster, Host, list[Host]]:
    """A cluster, one of its hosts, and the others."""
    cluster = settled(cluster_of(5, seed, **options), app(10))
    return cluster, cluster.hosts[2], [host for host in cluster.hosts if host is not cluster.hosts[2]]


def healed_after_s(cluster: Cluster, others: list[Host], timeout_s: float) -> float:
    """How long from now until everything runs on ``others``."""
    begin = cluster.clock.now
    assert cluster.run_until(lambda: has_all(cluster, 10, others), timeout_s)
    return cluster.clock.now - begin


@seeds
def test_an_agent_that_is_back_within_the_time_finds_no_double_and_no_container_restarted(seed: int) -> None:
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
def test_who_is_invited_meanwhile_to_guard_the_document_waits_as_well(seed: int) -> None:
    cluster = settled(cluster_of(8, seed), app(3))
    before, members = cluster.started(), holding(cluster)
    host = next(host for host in cluster.hosts if any(host.name in where for where in cluster.running().values()))
    cluster.kill(host, with_host=False)
    for _ in range(20):
        cluster.run(1.0)
        assert cluster.started() == before
    assert holding(cluster) - members, "somebody was invited"


def holding(cluster: Cluster) -> set[str]:
    return {host.name for host in cluster.live() if host.agent is not None and host.agent.deployments}


@seeds
@pytest.mark.parametrize("wait_s", [10.0, WAIT_S])
def test_an_agent_that_stays_away_is_replaced_once_when_its_time_is_over(seed: int, wait_s: float) -> None:
    cluster, host, others = five_with_ten(seed, agent_wait_s=wait_s)
    cluster.kill(host, with_host=False)
    cluster.run(wait_s)
    assert runs(cluster, 10), "nobody has replaced anything yet"
    assert healed_after_s(cluster, others, AS_FAST_AS_EVER_S) > 0.0
    for _ in range(10):
        cluster.run(1.0)
        assert runs(cluster, 10, others), "of those who could all have acted at that moment one did"


@seeds
def test_a_host_that_dies_after_its_agent_is_not_waited_for_any_longer(seed: int) -> None:
    cluster, host, others = five_with_ten(seed)
    cluster.kill(host, with_host=False)
    cluster.run(10.0)
    assert runs(cluster, 10)
    cluster.kill(host)
    assert healed_after_s(cluster, others, 10.0) < WAIT_S - 10.0


@seeds
def test_a_host_that_dies_with_its_agent_is_replaced_as_fast_as_if_nobody_ever_waited(seed: int) -> None:
    times = []
    for wait_s in (0.0, WAIT_S):
        cluster, host, others = five_with_ten(seed, agent_wait_s=wait_s)
        cluster.kill(host)
        times.append(healed_after_s(cluster, others, AS_FAST_AS_EVER_S))
    assert times[0] == pytest.approx(times[1], abs=0.5)


@seeds
def test_a_host_that_is_cut_off_is_replaced_as_before_though_it_lives(seed: int) -> None:
    cluster, host, others = five_with_ten(seed)
    cluster.cut(host)
    healed_after_s(cluster, others, AS_FAST_AS_EVER_S)


@seeds
def test_an_agent_that_stands_still_is_replaced_as_before(seed: int) -> None:
    cluster, host, others = five_with_ten(seed)
    cluster.pause(host)
    healed_after_s(cluster, others, AS_FAST_AS_EVER_S)


@seeds
def test_nodes_that_share_a_host_stand_for_hosts_and_are_replaced_as_these_are(seed: int) -> None:
    cluster = Cluster(4, seed)
    for number, host in enumerate(cluster.hosts):
        host.address = f"10.0.0.1:{7946 + 2 * number}"
    cluster.join_all()
    assert cluster.run_until(cluster.sees_all, 30.0)
    settled(cluster, app(10))
    cluster.kill(cluster.hosts[2], with_host=False)
    healed_after_s(cluster, [*cluster.hosts[:2], cluster.hosts[3]], AS_FAST_AS_EVER_S)


@seeds
def test_nobody_looks_at_hosts_while_all_agents_live_or_after_one_was_given_up(seed: int) -> None:
    looked: list[str] = []
    cluster, host, _ = five_with_ten(seed, agent_wait_s=5.0)
    cluster.driver.watch(RequestIo, lambda by, effect: looked.append(by.name))
    cluster.run(30.0)
    assert looked == []
    cluster.kill(host, with_host=False)
    cluster.run(15.0)
    assert 0 < len(looked) <= 4 * 4, "each of the others did every two seconds"
    looked.clear()
    cluster.run(60.0)
    assert looked == []
