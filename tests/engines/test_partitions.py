"""Tests network partitions, their healing, and links that work in only one direction."""

from __future__ import annotations

import pytest

from tests.engines.applications import application, slots
from tests.engines.hosts import Cluster

pytestmark = pytest.mark.engine

TAKE_OVER_TIMEOUT_S = 60.0
HEAL_TIMEOUT_S = 60.0
STEADY_S = 3.0
ONE_WAY_S = 20.0


def test_07_both_sides_of_a_partition_converge_and_merge_into_one_application_again(hosts: Cluster) -> None:
    everyone = hosts.start_agents(5)
    hosts.deploy(everyone[0], application(10))
    small, large = everyone[:2], everyone[2:]

    hosts.divide(small, large)
    for side in (small, large):
        hosts.eventually_each_once(slots(10), TAKE_OVER_TIMEOUT_S, f"all replicas run on {side}", on=side)
    small[0].agent.gary("scale", "shop", "web=7")
    hosts.eventually_each_once(slots(7), TAKE_OVER_TIMEOUT_S, "one side is scaled", on=small)
    assert hosts.each_once(slots(10), large), "the other side does not know"

    hosts.unite()
    hosts.eventually_each_once(slots(7), HEAL_TIMEOUT_S, "7 run, each once")
    hosts.stays_each_once(slots(7), STEADY_S)
    for host in everyone:
        deployments = host.agent.gary("ps")["deployments"]
        assert [deployment["name"] for deployment in deployments] == ["shop"]
        assert deployments[0]["wanted"] == 7

    hosts.divide(small, large)
    for side in (small, large):
        hosts.eventually_each_once(slots(7), TAKE_OVER_TIMEOUT_S, f"all replicas run on {side}", on=side)
    small[1].agent.gary("remove", "shop")
    large[0].agent.gary("scale", "shop", "web=4")
    large[1].agent.gary("scale", "shop", "web=5")
    hosts.eventually(lambda: hosts.count(small) == 0, TAKE_OVER_TIMEOUT_S, "one side removes the application")
    hosts.eventually_each_once(slots(5), TAKE_OVER_TIMEOUT_S, "the other side scales it", on=large)

    hosts.unite()
    hosts.eventually(lambda: hosts.count() == 0, HEAL_TIMEOUT_S, "the removal wins")
    hosts.always(lambda: hosts.count() == 0, STEADY_S, "the application stays removed")
    superseded = [event for event in large[1].agent.gary_lines("events") if event["kind"] == "superseded"]
    assert any(event.get("deployment") == "shop" for event in superseded), superseded


@pytest.mark.soak
def test_12_no_replica_moves_while_one_host_drops_all_packets_from_another(hosts: Cluster) -> None:
    everyone = hosts.start_agents(5)
    hosts.deploy(everyone[0], application(10))
    before = {container.id for host in everyone for container in host.running()}

    everyone[1].lose_all_from(everyone[3])

    hosts.always(
        lambda: {container.id for host in everyone for container in host.running()} == before,
        ONE_WAY_S,
        "every container stays where it is",
    )
    everyone[1].lose_nothing()
    hosts.always(
        lambda: {container.id for host in everyone for container in host.running()} == before,
        STEADY_S,
        "every container stays where it is",
    )
