"""A replicated service whose holders lack the memory to start it."""

from __future__ import annotations

import pytest

from gary.core.host.memory_room import MIB
from tests.simulations.containers.test_measured_memory import FAILS_OVER, HEALS, SmallHosts
from tests.simulations.replicated import live_data, serving
from tests.simulations.replication.test_last_writes import RARELY, written_until_s
from tests.simulations.replication.test_replication import group_on
from tests.simulations.support import soak

pytestmark = pytest.mark.long


def crowded(settings=FAILS_OVER):
    hosts = SmallHosts().crowded(1, neighbour_mib=600, **settings | {"replicate": RARELY})
    group_on(hosts.first).home.operations.hold_snapshot()
    hosts.cluster.run(3.0)
    return hosts


def stop_agent(cluster, host):
    cluster.act(host, lambda agent, now: agent.prepare_exit(now, handover_s=60.0))


def restart_without_return(cluster, host):
    cluster.act(host, lambda agent, now: agent.prepare_exit(now))


def stop_engine_and_agent(cluster, host):
    host.engine.go_down()
    stop_agent(cluster, host)


def shut_down(cluster, host):
    cluster.shut_down(host)


def leave(cluster, host):
    cluster.post(host, "leave", {"abandon_data": True})


@pytest.mark.parametrize("settings", [FAILS_OVER, soak(HEALS)], ids=["failover", "heal"])
@pytest.mark.parametrize("depart", [stop_agent, stop_engine_and_agent, soak(shut_down), leave])
def test_a_takeover_long_after_an_orderly_exit_has_every_write(depart, settings):
    hosts = crowded(settings)
    cluster, home, served_s = hosts.cluster, hosts.first, hosts.cluster.clock.now
    depart(cluster, home)
    for _ in range(800):
        served_s = cluster.clock.now if home in serving(cluster) else served_s
        cluster.run(0.1)
    hosts.memory.sizes["on-n1"] = 30 * MIB
    assert cluster.run_until(lambda: live_data(hosts.second) or live_data(hosts.third), 60.0)
    assert written_until_s(home, live_data(hosts.second), live_data(hosts.third)) >= served_s
    assert not hosts.safely.violations


@pytest.mark.parametrize("depart", [stop_agent, restart_without_return])
def test_the_wait_for_memory_is_reported_until_the_agent_returns(depart):
    hosts = crowded()
    depart(hosts.cluster, hosts.first)
    hosts.cluster.run(20.0)
    for _ in range(8):
        assert hosts.waiting() == ["lost0"]
        hosts.cluster.run(5.0)
    hosts.cluster.start(hosts.first)
    hosts.cluster.run(15.0)
    assert (hosts.first in serving(hosts.cluster), hosts.waiting()) == (True, [])


@pytest.mark.parametrize("roomier", [1, 2])
def test_an_override_chooses_the_holder_that_lacks_the_least(roomier):
    hosts = crowded()
    hosts.memory.sizes[f"on-n{3 - roomier}"] = 700 * MIB
    hosts.cluster.kill(hosts.first)
    hosts.cluster.run(40.0)
    assert hosts.command("PROMOTE", "lost0", slot="lost0/1", dry_run=True)["to"] == f"n{roomier}"


def test_a_drain_that_times_out_names_the_stateful_replicas_too():
    hosts = crowded()
    hosts.deploy("web", 250, hosts.first)
    hosts.cluster.run(45.0)
    error = hosts.cluster.command(hosts.first, "drain", {"timeout_s": 2.0}).error
    assert "have not moved either: lost0/lost0/1" in str(error)
