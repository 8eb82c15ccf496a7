"""A short gap in the network or a paused host costs only its length: no restart, no lost write, no false death."""

from __future__ import annotations

from dataclasses import replace

import pytest

from gary.core.replication.failover.protocol import RENEW_S, WAIT_S
from gary.spec.replication import Replicate
from gossip import Lane, Peer
from simulations.cluster import Cluster
from simulations.host import Host
from simulations.network import Link
from tests.simulations.replicated import Replicated, database
from tests.simulations.support import cluster_of, first_of, soak

pytestmark = pytest.mark.long

PHASES = 4


def serving_for_a_while(applications: int = 1, count: int = 3) -> tuple[Replicated, Host]:
    world = Replicated(count)
    home = world.deploy(database(replicate=Replicate()))
    for number in range(1, applications):
        assert world.cluster.deploy(home, replace(database(replicate=Replicate()), name=f"app{number}")).error is None
    world.cluster.run(15.0)
    return world, home


def containers(cluster: Cluster) -> dict[str, tuple[str, float]]:
    """Return the host and start time of each container that no fence cuts off. A database that stays loses no write."""
    now = cluster.clock.now
    present = [(host, each) for host in cluster.hosts for each in host.engine.present(now)]
    return {each.id: (host.name, each.started_at_s) for host, each in present if now < host.fenced_from_s(each.id)}


def rides_out_a_gap(cluster: Cluster, home: Host, gap_s: float, phase: int, *, is_paused: bool = False) -> bool:
    """Whether every container stays reachable when ``home`` is cut off, at a ``phase`` of its lease's renewal."""
    cluster.run(RENEW_S * (1 + (phase + 0.99) / PHASES) - (cluster.clock.now + home.clock_ahead_s) % RENEW_S)
    before = containers(cluster)
    cluster.cut(home)
    if is_paused:
        cluster.pause(home)
    cluster.run(gap_s)
    cluster.heal()
    if is_paused:
        cluster.resume(home)
    return not cluster.run_until(lambda: containers(cluster) != before, WAIT_S - gap_s + 1.0, 0.25)


@pytest.mark.parametrize("is_paused", [False, True], ids=["gap", "pause"])
@pytest.mark.parametrize("gap_s", first_of(10.0, 8.0, 6.0, 3.0))
def test_a_database_rides_out_ten_seconds_at_every_phase_of_its_lease(gap_s: float, is_paused: bool) -> None:
    world, home = serving_for_a_while()
    for phase in range(PHASES):
        assert rides_out_a_gap(world.cluster, home, gap_s, phase, is_paused=is_paused), phase
    assert world.safely.violations == []


def test_a_lease_does_not_wait_behind_a_large_document() -> None:
    world, home = serving_for_a_while()
    cluster, before = world.cluster, containers(world.cluster)
    cluster.network.link = Link(bytes_per_s=50_000.0)
    other = next(host for host in cluster.hosts if host is not home)
    cluster.network.send(home.address, home.node, Peer(other.node, other.address), Lane.BULK, bytes(1_000_000))
    assert not cluster.run_until(lambda: containers(cluster) != before, 25.0, 0.25)


@pytest.mark.parametrize("count", [3, soak(5)])
def test_ten_databases_ride_out_ten_seconds(count: int) -> None:
    world, home = serving_for_a_while(applications=10, count=count)
    assert len(containers(world.cluster)) == 10
    for is_paused in (False, True):
        assert rides_out_a_gap(world.cluster, home, 10.0, PHASES - 1, is_paused=is_paused)
    assert world.safely.violations == []


@pytest.mark.parametrize("gap_s", [10.0, 45.0, soak(3.0), soak(25.0), soak(300.0)])
def test_all_nodes_see_each_other_soon_after_a_gap_of_any_length(gap_s: float) -> None:
    cluster = cluster_of(5, 1)
    cluster.partition(*([host] for host in cluster.hosts))
    cluster.run(gap_s)
    cluster.heal()
    assert cluster.run_until(cluster.sees_all, 2.0)
    assert not cluster.run_until(lambda: not cluster.sees_all(), 20.0)


@pytest.mark.parametrize("pause_s", [4.0, soak(1.0), soak(10.0), soak(60.0)])
@pytest.mark.parametrize("count", [2, 5])
def test_a_paused_host_declares_nobody_dead_when_it_wakes(count: int, pause_s: float) -> None:
    cluster = cluster_of(count, 1)
    paused = cluster.hosts[1]
    for _ in range(5):
        cluster.cut(paused)
        cluster.pause(paused)
        cluster.run(pause_s)
        cluster.heal()
        cluster.resume(paused)
        cluster.run(10.1)
    assert paused.agent is not None
    assert paused.agent.swim.counters().get("deaths_declared", 0) == 0
