"""A lost witness is replaced after lost containers, unless the document or a command needs the copy at once."""

from __future__ import annotations

import pytest

from gary.core.deployments.scheduling.assignment import live_members
from gary.core.deployments.scheduling.member_search import WITNESS_DELAY_S
from gary.spec import Constraint, Spec
from simulations.cluster import Cluster
from tests.simulations.support import app, cluster_of, settled

pytestmark = pytest.mark.long

SOONEST_S, LATEST_S = WITNESS_DELAY_S


def on_first_host(name: str = "shop", resilience: int = 3, image: str = "img") -> Spec:
    return app(1, name=name, resilience=resilience, image=image, constraints=(Constraint("node.hostname", True, "n0"),))


def copies(cluster: Cluster) -> list[int]:
    return [len(live_members(held.state, held.view())) for held in cluster.hosts[0].agent.deployments.values()]


def kill_a_witness(cluster: Cluster) -> None:
    """Kill the host that is a witness of most deployments, and wait until the first host has noticed."""
    victim = max(cluster.hosts[1:], key=lambda host: len(host.agent.deployments))
    before = copies(cluster)
    cluster.kill(victim)
    assert cluster.run_until(lambda: copies(cluster) != before, 10.0)


def test_lost_witnesses_are_replaced_late_and_at_different_times() -> None:
    cluster = cluster_of(4, 1)
    for number in range(6):
        cluster.deploy(cluster.hosts[0], on_first_host(f"app{number}"))
    cluster.run(3.0)
    kill_a_witness(cluster)
    short = copies(cluster).count(2)
    cluster.run(SOONEST_S - 0.5)
    assert copies(cluster).count(2) == short
    assert cluster.run_until(lambda: copies(cluster).count(2) < short, LATEST_S)
    cluster.run(2.0)
    assert 2 in copies(cluster)
    assert cluster.run_until(lambda: 2 not in copies(cluster), LATEST_S - SOONEST_S, 0.5)


def test_the_last_copy_of_a_document_gets_a_witness_at_once() -> None:
    cluster = settled(cluster_of(4, 1), on_first_host(resilience=2))
    kill_a_witness(cluster)
    assert cluster.run_until(lambda: copies(cluster) == [2], SOONEST_S - 1.0)


def test_a_deploy_does_not_wait_for_the_delay() -> None:
    cluster = settled(cluster_of(4, 1), on_first_host())
    kill_a_witness(cluster)
    began = cluster.clock.now
    assert cluster.deploy(cluster.hosts[0], on_first_host(image="next")).error is None
    assert copies(cluster) == [3]
    assert cluster.clock.now - began < SOONEST_S
