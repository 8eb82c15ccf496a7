"""Tests failover: hosts are disconnected or die, in any number and order, and the remaining hosts take over."""

from __future__ import annotations

import functools
import time

import pytest

from tests.engines.applications import application, slots
from tests.engines.hosts import TAKE_OVER_TIMEOUT_S, Cluster, Host, power_off

pytestmark = pytest.mark.engine

RETURN_TIMEOUT_S = 60.0
MANY_STARTS_TIMEOUT_S = 60.0
"""The last host starts ten containers at once, on CPUs that it shares with other tests."""
STEADY_S = 3.0


def test_02_a_cut_off_host_is_replaced_and_returns_and_then_three_of_five_die_at_once(hosts: Cluster) -> None:
    everyone = hosts.start_agents(5)
    hosts.deploy(everyone[0], application(20))
    assert hosts.each_once(slots(20)), hosts.report()
    before = hosts.placed()
    cut_off, present = everyone[3], [host for host in everyone if host.number != 4]

    cut_off.cut()
    hosts.eventually_each_once(slots(20), TAKE_OVER_TIMEOUT_S, f"all 20 run without {cut_off}", on=present)
    assert len(hosts.running([cut_off])[cut_off.name]) == 4, "a disconnected host keeps its containers running"
    meanwhile = hosts.placed()
    assert set(before) <= set(meanwhile), "no container was restarted or moved unnecessarily"

    cut_off.restore()
    hosts.eventually_each_once(slots(20), RETURN_TIMEOUT_S, "the duplicate replicas are stopped")
    hosts.stays_each_once(slots(20), STEADY_S)
    assert set(hosts.placed()) <= set(meanwhile), "nothing was restarted"

    left = everyone[3:]
    before = hosts.placed(left)

    power_off(everyone[:3])

    hosts.eventually_each_once(slots(20), TAKE_OVER_TIMEOUT_S, "all 20 run on the two that are left", on=left)
    assert set(before) <= set(hosts.placed(left)), "their own containers were not restarted"


@pytest.mark.soak
def test_04_four_of_five_die_one_by_one_and_return_with_their_disks(hosts: Cluster) -> None:
    everyone = hosts.start_agents(5)
    deployed = hosts.deploy(everyone[0], application(20))
    last = everyone[4]
    before = hosts.placed([last])
    for host in everyone[:4]:
        begin = time.monotonic()
        host.power_off()
        left = [each for each in everyone if each.is_on]
        hosts.eventually_each_once(slots(20), MANY_STARTS_TIMEOUT_S, f"all 20 run on {left}", on=left)
        time.sleep(max(0.0, begin + 10 - time.monotonic()))  # they die 10 s apart
    assert hosts.each_once(slots(20), [last]), hosts.report()
    assert set(before) <= set(hosts.placed([last]))

    for host in everyone[:4]:
        host.power_on()
        host.agent.start()

    hosts.eventually(lambda: all(hosts.sees(host, everyone) for host in everyone), RETURN_TIMEOUT_S, "all are back")
    hosts.eventually_each_once(slots(20), RETURN_TIMEOUT_S, "20 run, each once")
    hosts.eventually(
        lambda: last.agent.ask("/v1/deployments/shop")["state"] == "whole",
        RETURN_TIMEOUT_S,
        "the deployment has converged",
    )
    hosts.stays_each_once(slots(20), STEADY_S)
    assert last.agent.gary("status", "shop")["id"] == deployed["id"]


@pytest.mark.soak
def test_08_a_single_replica_survives_the_loss_of_one_host_after_another(hosts: Cluster) -> None:
    everyone = hosts.start_agents(5)
    hosts.deploy(everyone[0], application(1))
    left = list(everyone)
    while len(left) > 1:
        runner = only_runner(left)
        hosts.eventually(
            functools.partial(is_replicated, runner, min(3, len(left))),
            TAKE_OVER_TIMEOUT_S,
            "enough nodes store the document again",
        )
        left.remove(runner)
        runner.power_off()
        hosts.eventually_each_once(slots(1), TAKE_OVER_TIMEOUT_S, f"the replica fails over from {runner}", on=left)
    hosts.eventually(
        lambda: left[0].agent.gary("status", "shop")["state"] == "whole",
        TAKE_OVER_TIMEOUT_S,
        "the last host has converged",
    )


def only_runner(hosts: list[Host]) -> Host:
    runners = [host for host in hosts if host.running()]
    assert len(runners) == 1, runners
    return runners[0]


def is_replicated(runner: Host, members: int) -> bool:
    """Whether ``runner`` reports that at least ``members`` live members store the document."""
    have: int = runner.agent.ask("/v1/deployments/shop")["resilience"]["have"]
    return have >= members
