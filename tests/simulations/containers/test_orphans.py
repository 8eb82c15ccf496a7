"""Tests for orphans: containers whose agent does not have their deployment's document."""

import pytest

from gary.core.agent import Agent
from gary.core.io.effects import Effect
from simulations.cluster import Cluster
from simulations.host import Host
from tests.simulations.support import SEEDS, app, cluster_of, per_host, runs, settled

seeds = pytest.mark.parametrize("seed", SEEDS)


def remove_member(cluster: Cluster, affected: Host) -> None:
    """Make ``affected`` leave the deployment, and have another member record its removal."""
    other = next(host for host in cluster.hosts if host is not affected and host.agent and host.agent.deployments)
    assert affected.agent is not None
    assert other.agent is not None
    (id,) = affected.agent.deployments
    deployment = other.agent.deployments[id]

    def forget(agent: Agent, now: float) -> list[Effect]:
        draft = deployment.document.draft()
        draft.forget(affected.node)
        deployment.write(draft, now)
        return agent.here.take_effects()

    def leave(agent: Agent, now: float) -> list[Effect]:
        agent.here.leave_deployment(id)
        return agent.here.take_effects()

    cluster.act(affected, leave)
    cluster.act(other, forget)


def host_with_one_container(cluster: Cluster) -> Host:
    return next(host for host in cluster.hosts if len(host.engine.present(cluster.clock.now)) == 1)


@seeds
def test_a_container_that_starts_after_its_node_was_removed_is_stopped(seed: int) -> None:
    cluster = settled(cluster_of(5, seed), app(4))
    affected = host_with_one_container(cluster)
    affected.timing.start_s = (12.0, 12.0)
    (container,) = affected.engine.present(cluster.clock.now)
    affected.engine.crash(container.id, cluster.clock.now)
    cluster.run(2.0)
    cluster.post(affected, "drain", {})  # Otherwise the node would be invited again, and keep its replica.
    cluster.run(1.0)
    remove_member(cluster, affected)
    cluster.run(7.0)
    assert cluster.run_until(lambda: per_host(cluster)[affected.name] == 1, 10.0)
    assert cluster.run_until(lambda: not affected.engine.present(cluster.clock.now), 20.0)
    assert runs(cluster, 4)


@pytest.mark.long
@seeds
def test_a_node_repeats_its_orphan_query_until_a_member_is_reachable(seed: int) -> None:
    cluster = settled(cluster_of(5, seed), app(4))
    affected = host_with_one_container(cluster)
    cluster.cut(affected)
    remove_member(cluster, affected)
    cluster.run(30.0)
    assert per_host(cluster)[affected.name] == 1
    cluster.heal()
    assert cluster.run_until(lambda: not affected.engine.present(cluster.clock.now), 30.0)
