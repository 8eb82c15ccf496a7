"""Rolling updates to a version that has no health check, and exits around the time at which it counts as healthy."""

from dataclasses import replace

import pytest

from gary.runtime.base import Container, ContainerState
from gary.runtime.memory import Behaviour
from gary.spec import FailureAction, Order, Update
from simulations.cluster import Cluster
from simulations.host import Host
from tests.simulations.support import app, cluster_of, is_whole, settled

REPLICAS = 6


def old_containers(cluster: Cluster, before: dict[str, float]) -> int:
    return len(before.items() & cluster.started().items())


def update_to_crash(update: Update) -> tuple[Cluster, dict[str, float]]:
    cluster = settled(cluster_of(3, 1, has_private_networks=True), app(REPLICAS, image="good", update=update))
    before = cluster.started()
    for host in cluster.hosts:
        host.engine.behave("bad", Behaviour(ends_after_s=1.3))
    cluster.deploy(cluster.hosts[0], app(REPLICAS, image="bad", update=update))
    cluster.run(40.0)
    return cluster, before


@pytest.mark.parametrize("update", [Update(), Update(order=Order.START_FIRST)], ids=["default", "start-first"])
def test_an_update_pauses_while_a_replica_that_was_briefly_healthy_keeps_crashing(update):
    cluster, before = update_to_crash(update)
    assert old_containers(cluster, before) >= 2  # The others had their turn before the first one crashed twice.

    cluster.deploy(cluster.hosts[0], app(REPLICAS, image="fixed", update=update))
    assert cluster.run_until(lambda: not old_containers(cluster, before) and is_whole(cluster, cluster.hosts[0]), 60.0)


def test_a_delay_limits_the_damage_to_one_replica():
    assert old_containers(*update_to_crash(Update(delay_s=10.0))) == REPLICAS - 1


@pytest.mark.parametrize("update", [Update(failure_action=FailureAction.CONTINUE), Update(failure_ratio_max=1.0)])
def test_an_update_that_tolerates_failures_continues(update):
    assert old_containers(*update_to_crash(update)) == 0


@pytest.mark.parametrize("order", Order)
def test_an_exit_that_the_engine_has_not_reported_yet_does_not_let_the_update_continue(order):
    spec = app(3, image="good", update=Update(order=order))
    cluster = settled(cluster_of(3, 1), spec)
    before = cluster.started()

    def new() -> list[tuple[Host, Container]]:
        present = ((host, each) for host in cluster.hosts for each in host.engine.present(cluster.clock.now))
        return [(host, c) for host, c in present if c.state is ContainerState.RUNNING and c.id not in before]

    cluster.deploy(cluster.hosts[0], replace(spec, services=(replace(spec.services[0], image="bad"),)))
    assert cluster.run_until(lambda: bool(new()), 10.0)
    cluster.run(0.5)
    ((host, container),) = new()
    cluster.act(host, lambda agent, now: agent.programs_exited("docker", [container.id], now))
    cluster.run(5.0)
    assert old_containers(cluster, before) == (3 if order is Order.START_FIRST else 2)


@pytest.mark.parametrize("leaves_by", ["drain", "partition"])
def test_a_healthy_replica_stays_when_the_new_version_fails_on_the_host_that_takes_it_over(leaves_by):
    """A fault of Gary: it took the other host's failure for this one's turn, although the update had paused."""
    cluster = settled(cluster_of(4, 1), app(2, image="good"))
    (first,), (second,) = ([h for h in cluster.hosts if h.name in cluster.running()[s]] for s in ("web/1", "web/2"))
    before = cluster.started()
    for host in cluster.hosts:
        host.engine.behave("bad", Behaviour(ends_after_s=0.3))
    cluster.deploy(first, app(2, image="bad"))
    cluster.run(5.0)
    if leaves_by == "drain":
        cluster.post(second, "drain", {})
    else:
        cluster.partition([second], [host for host in cluster.hosts if host is not second])
    (deployment,) = first.agent.deployments.values()
    assert cluster.run_until(lambda: any(each.slot == "web/2" for each in deployment.state.updates.failed), 30.0)
    cluster.heal()
    cluster.run(20.0)
    assert old_containers(cluster, before) == 1

    cluster.deploy(first, app(2, image="fixed"))
    assert cluster.run_until(lambda: not old_containers(cluster, before) and is_whole(cluster, first), 60.0)
