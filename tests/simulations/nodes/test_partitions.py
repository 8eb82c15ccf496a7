"""Tests for network partitions, one-way links, and nodes that miss updates."""

from collections.abc import Sequence
from typing import Any

import pytest

from gary.core.io.effects import Effect, StartContainer
from gary.protocol import operations as ops
from gary.storage.base import Write
from simulations.checkers import liveness
from simulations.cluster import Cluster
from simulations.host import Host
from tests.simulations.support import (
    SEEDS,
    Safely,
    app,
    cluster_of,
    first_of,
    has_all,
    is_whole,
    per_host,
    runs,
    settled,
)

seeds = pytest.mark.parametrize("seed", SEEDS)


@pytest.mark.long
@seeds
def test_a_host_that_rejoins_stops_its_surplus_replicas_and_restarts_nothing_else(seed: int) -> None:
    cluster = settled(cluster_of(5, seed), app(20))
    isolated, before = cluster.hosts[2], cluster.started()
    rest = [host for host in cluster.hosts if host is not isolated]
    cluster.cut(isolated)
    assert cluster.run_until(lambda: has_all(cluster, 20, rest), 6.0)
    cluster.run(20.0)
    assert has_all(cluster, 20, [isolated])
    everything = cluster.started()
    cluster.heal()
    assert cluster.run_until(lambda: runs(cluster, 20), 10.0)
    cluster.run(20.0)
    after = cluster.started()
    assert runs(cluster, 20)
    assert sorted(per_host(cluster).values()) == [4, 4, 4, 4, 4]
    assert after.items() <= everything.items()
    assert after == before


@pytest.mark.long
@seeds
@pytest.mark.parametrize("cut_s", [3.0, 4.0, 5.0, 6.0])
def test_a_host_that_was_cut_off_for_seconds_starts_nothing_while_its_peers_reappear(seed: int, cut_s: float) -> None:
    """Peers reappear one at a time, so the host must not conclude that the last ones have failed."""
    cluster = settled(cluster_of(5, seed), app(20))
    isolated, before = cluster.hosts[2], cluster.started()
    cluster.cut(isolated)
    cluster.run(cut_s)
    starts = Starts(isolated)
    cluster.watch(starts)
    cluster.heal()
    cluster.run(20.0)
    assert starts.slots == []
    assert runs(cluster, 20)
    assert before == cluster.started()


@pytest.mark.long
@pytest.mark.parametrize("seed", first_of(*range(6)))
def test_a_partition_that_heals_starts_nothing(seed: int) -> None:
    """A node may learn that a slot was withdrawn before it learns about the node that now runs the slot."""
    cluster = settled(cluster_of(5, seed), app(20))
    cluster.partition(cluster.hosts[:2], cluster.hosts[2:])
    cluster.run(20.0)
    starts = Starts(*cluster.hosts)
    cluster.watch(starts)
    cluster.heal()
    cluster.run(20.0)
    assert starts.slots == []
    assert runs(cluster, 20)


class Starts:
    """Records the slots for which the given hosts start a container."""

    watches = (StartContainer,)

    def __init__(self, *hosts: Host) -> None:
        self.slots: list[str] = []
        self._hosts = hosts

    def performs(self, cluster: Cluster, host: Host, effect: Effect) -> None:
        if host in self._hosts and isinstance(effect, StartContainer):
            self.slots.append(effect.request.labels.slot)

    def wrote(self, cluster: Cluster, host: Host, writes: Sequence[Write]) -> None:
        pass


@pytest.mark.long
@seeds
def test_each_side_of_a_partition_runs_all_replicas_and_a_scale_on_one_side_applies_to_both(seed: int) -> None:
    cluster = settled(cluster_of(5, seed), app(10))
    two, three = cluster.hosts[:2], cluster.hosts[2:]
    cluster.partition(two, three)
    cluster.run(15.0)
    assert has_all(cluster, 10, two)
    assert has_all(cluster, 10, three)
    scale(cluster, two[0], 14)
    cluster.run(10.0)
    assert has_all(cluster, 14, two)
    cluster.heal()
    assert cluster.run_until(lambda: runs(cluster, 14), 20.0)
    cluster.run(20.0)
    assert runs(cluster, 14)
    assert all(is_whole(cluster, host) for host in cluster.hosts)


@pytest.mark.long
@seeds
def test_a_removal_on_one_side_supersedes_scales_on_the_other_and_emits_an_event(seed: int) -> None:
    cluster = settled(cluster_of(5, seed), app(10))
    two, three = cluster.hosts[:2], cluster.hosts[2:]
    cluster.partition(two, three)
    cluster.run(12.0)
    cluster.answer(two[0], "remove", {"app": "shop"})
    scale(cluster, three[0], 12)
    scale(cluster, three[0], 14)
    cluster.run(10.0)
    cluster.heal()
    cluster.run(40.0)
    assert cluster.running() == {}
    assert all(not host.agent.deployments for host in cluster.live() if host.agent is not None)
    assert any(event["kind"] == "superseded" for event in events(cluster, three[0]))
    assert cluster.command(three[1], "status", {"app": "shop"}).error is not None


@pytest.mark.long
@seeds
def test_the_later_of_two_concurrent_scales_wins_and_the_other_node_emits_an_event(seed: int) -> None:
    cluster = settled(cluster_of(5, seed), app(4))
    two, three = cluster.hosts[:2], cluster.hosts[2:]
    cluster.partition(two, three)
    cluster.run(12.0)
    scale(cluster, two[0], 6)
    cluster.run(3.0)
    scale(cluster, three[0], 8)
    cluster.run(3.0)
    cluster.heal()
    assert cluster.run_until(lambda: runs(cluster, 8), 20.0)
    cluster.run(10.0)
    assert runs(cluster, 8)
    assert any("was overridden" in event["message"] for event in events(cluster, two[0]))


@pytest.mark.long
@seeds
def test_sequential_updates_and_removals_emit_no_superseded_event(seed: int) -> None:
    cluster = settled(cluster_of(5, seed), app(10))
    scale(cluster, cluster.hosts[1], 12)
    cluster.run(5.0)
    scale(cluster, cluster.hosts[2], 8)
    cluster.run(5.0)
    cluster.cut(cluster.hosts[2])
    cluster.run(12.0)
    cluster.answer(cluster.hosts[1], "remove", {"app": "shop"})
    cluster.run(5.0)
    cluster.heal()
    cluster.run(20.0)
    assert cluster.running() == {}
    assert [event for host in cluster.hosts for event in events(cluster, host) if event["kind"] == "superseded"] == []


@pytest.mark.long
@seeds
def test_a_host_that_was_cut_off_during_the_removal_removes_its_containers_when_it_returns(seed: int) -> None:
    cluster = settled(cluster_of(5, seed), app(10))
    isolated = cluster.hosts[3]
    cluster.cut(isolated)
    cluster.run(5.0)
    cluster.answer(cluster.hosts[0], "remove", {"app": "shop"})
    cluster.run(20.0)
    assert set(per_host(cluster)) == {isolated.name}
    cluster.heal()
    assert cluster.run_until(lambda: not cluster.running(), 15.0)
    cluster.run(20.0)
    assert all(not host.storage.load().documents for host in cluster.hosts)


@pytest.mark.long
@seeds
def test_a_host_that_was_off_during_the_removal_removes_its_containers_when_it_returns(seed: int) -> None:
    cluster = settled(cluster_of(5, seed), app(10))
    absent = cluster.hosts[3]
    cluster.kill(absent, with_host=False)
    cluster.run(5.0)
    cluster.answer(cluster.hosts[0], "remove", {"app": "shop"})
    cluster.run(20.0)
    cluster.start(absent)
    assert cluster.run_until(lambda: not cluster.running(), 20.0)
    cluster.run(20.0)
    assert all(not host.storage.load().documents for host in cluster.hosts)


@pytest.mark.long
@seeds
def test_a_link_that_works_one_way_moves_no_slot(seed: int) -> None:
    cluster = settled(cluster_of(5, seed), app(10))
    before = cluster.started()
    cluster.network.block_one_way(cluster.hosts[1].address, cluster.hosts[2].address)
    cluster.run(60.0)
    assert cluster.started() == before
    cluster.heal()
    cluster.run(10.0)
    assert cluster.started() == before


@seeds
def test_a_slot_with_partition_hold_waits_for_its_host_until_it_is_released(seed: int) -> None:
    from gary.spec import Partition

    cluster = settled(cluster_of(5, seed), app(5, partition=Partition.HOLD))
    lost = cluster.hosts[4]
    slots = [slot for slot, where in cluster.running().items() if where == [lost.name]]
    assert slots
    cluster.kill(lost)
    cluster.run(20.0)
    assert not set(slots) & set(cluster.running())
    status = cluster.answer(cluster.hosts[0], "status", {"app": "shop"})
    assert {slot["slot"] for slot in status["slots"] if slot["state"] == "held"} == set(slots)
    cluster.answer(cluster.hosts[0], "release", {"app": "shop", "slot": slots[0]})
    assert cluster.run_until(lambda: slots[0] in cluster.running(), 6.0)
    cluster.start(lost)
    cluster.run(20.0)
    assert runs(cluster, 5)


@pytest.mark.long
@seeds
def test_occasional_frame_loss_moves_no_slot_and_loses_no_command(seed: int) -> None:
    cluster = settled(cluster_of(5, seed), app(10))
    cluster.network.link = type(cluster.network.link)(loss=0.05)
    before = cluster.started()
    cluster.run(30.0)
    assert cluster.started() == before
    scale(cluster, cluster.hosts[1], 12)
    assert cluster.run_until(lambda: runs(cluster, 12), 20.0)


def scale(cluster: Cluster, host: Host, replicas: int) -> Any:
    return cluster.answer(host, "scale", {"app": "shop", "services": {"web": replicas}})


def events(cluster: Cluster, host: Host) -> list[dict[str, Any]]:
    return [dict(item) for item in cluster.operator(host).command(ops.EVENTS, {})]


DAY_S = 86400.0


def pass_days(cluster: Cluster, days: float) -> None:
    for host in cluster.hosts:
        cluster.driver.skip_time(host, days * DAY_S)


@pytest.mark.long
@seeds
@pytest.mark.parametrize("sides", [(2, 3), (3, 3), (4, 4)])
def test_two_sides_that_removed_each_other_merge_again_and_lose_no_command(seed: int, sides: tuple[int, int]) -> None:
    cluster, safely = cluster_of(sum(sides), seed), Safely()
    cluster.watch(safely)
    settled(cluster, app(3))
    cluster.partition(cluster.hosts[: sides[0]], cluster.hosts[sides[0] :])
    cluster.run(10.0)
    pass_days(cluster, 8.0)
    cluster.run(40.0)
    assert cluster.deploy(cluster.hosts[0], app(3, image="img:2")).error is None
    cluster.run(10.0)
    cluster.heal()
    assert cluster.run_until(lambda: not liveness(cluster), 120.0, 0.5)
    held = [deployment for host in cluster.hosts if host.agent for deployment in host.agent.deployments.values()]
    assert {deployment.state.services["web"].image for deployment in held} == {"img:2"}
    assert safely.violations == []


@pytest.mark.long
def test_a_host_is_removed_after_seven_days_regardless_of_the_uptime_of_the_others() -> None:
    cluster = settled(cluster_of(5, 1), app(3))
    pass_days(cluster, 8.0)
    cluster.run(70.0)
    gone = next(host for host in cluster.hosts[1:] if host.agent and host.agent.deployments)
    node = gone.node
    cluster.kill(gone)
    cluster.run(20.0)

    def is_removed() -> bool:
        agents = [host.agent for host in cluster.live() if host.agent]
        return any(deployment.state.is_gone(node) for agent in agents for deployment in agent.deployments.values())

    for days in (3.5, 3.0):
        pass_days(cluster, days)
        cluster.run(130.0)
        assert not is_removed()
    pass_days(cluster, 1.0)
    assert cluster.run_until(is_removed, 130.0)
