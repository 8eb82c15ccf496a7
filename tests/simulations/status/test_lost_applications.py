"""An application that only down hosts store is reported until they return or are expelled, and no longer."""

from __future__ import annotations

import pytest

from gary.model.errors import ErrorCode, error_in
from gary.storage.memory import MemoryStorage
from gossip import SwimConfig
from simulations.cluster import Cluster
from simulations.host import Host
from tests.simulations.backups.test_backups import DB, on
from tests.simulations.notifications.test_notifications import QUIET_S, Phone
from tests.simulations.support import Safely, app, cluster_of, first_of, settled

pytestmark = pytest.mark.long

FORGET_S = 100.0


def shop_on(cluster: Cluster, host: Host, resilience: int = 1) -> str:
    settled(cluster, app(1, resilience=resilience, constraints=on(DB, host.name).constraints), host)
    cluster.run(3.0)
    return next(iter(host.agent.deployments))


def status_error(cluster: Cluster, host: Host) -> ErrorCode:
    return error_in(cluster.command(host, "status", {"app": "shop"}).error).code


def assert_reported(cluster: Cluster, host: Host, id: str, name: str) -> None:
    assert status_error(cluster, host) is ErrorCode.UNAVAILABLE
    assert name in error_in(cluster.deploy(host, app(1)).error).message
    listing = cluster.answer(host, "ps")
    (lost,) = listing["lost"]
    assert (listing["unanswered"], lost["deployment"], lost["nodes"][0]["name"]) == ([id], id, name)
    findings = cluster.answer(host, "doctor")["findings"]
    assert [each["verdict"] for each in findings if id[:8] in each["what"]] == ["problem"]


def restart_all(cluster: Cluster) -> None:
    for host in (hosts := cluster.live()):
        cluster.kill(host, with_host=False)
    for host in hosts:
        cluster.start(host)


@pytest.mark.parametrize("is_expelled", [False, True])
def test_a_loss_outlasts_gossip_and_restarts_and_is_told_to_a_new_node(is_expelled: bool) -> None:
    cluster, safely = cluster_of(3, 1, swim=SwimConfig(forget_after_s=FORGET_S)), Safely()
    cluster.watch(safely)
    phone, (first, _, home) = Phone(cluster), cluster.hosts
    id = shop_on(cluster, home)
    cluster.kill(home)
    assert phone.during(FORGET_S + 60.0) == ["n2 is down", f"deployment {id[:8]} is stored only on hosts that are down"]
    restart_all(cluster)
    cluster.start(new := cluster.add())
    cluster.join(new, first)
    assert phone.during(140.0) == []
    for host in (first, new):
        assert_reported(cluster, host, id, "n2")
    if is_expelled:
        cluster.answer(new, "expel", {"node": "n2"})
    else:
        cluster.start(home)
    assert phone.during(60.0) == ["Resolved: n2 is down (and 1 other problem)"]
    assert "lost" not in cluster.answer(first, "ps")
    assert not is_expelled or status_error(cluster, first) is ErrorCode.NOT_FOUND
    assert safely.violations == []


@pytest.mark.parametrize("is_reboot", [False, True], ids=["agent", "host"])
def test_a_node_that_stops_saves_what_it_has_just_learned_although_its_disk_is_busy(is_reboot: bool) -> None:
    cluster = cluster_of(2, 1)
    other, home = cluster.hosts
    id = shop_on(cluster, home)
    other.written_at = cluster.clock.now + 0.3
    if is_reboot:
        cluster.shut_down(other)
    else:
        cluster.act(other, lambda agent, now: agent.prepare_exit(now))
    assert cluster.run_until(lambda: other.agent is None, 5.0)
    cluster.run(2.0)
    cluster.kill(home)
    cluster.start(other)
    cluster.run(30.0)
    assert_reported(cluster, other, id, "n1")


def test_a_disk_that_hangs_does_not_keep_an_agent_from_stopping() -> None:
    cluster = cluster_of(2, 1)
    other, home = cluster.hosts
    shop_on(cluster, home)
    other.written_at = cluster.clock.now + 600.0
    cluster.act(other, lambda agent, now: agent.prepare_exit(now))
    assert cluster.run_until(lambda: other.agent is None, 3.0)


def test_a_loss_is_known_after_all_hosts_lose_power_at_once() -> None:
    cluster = cluster_of(2, 1)
    other, home = cluster.hosts
    id = shop_on(cluster, home)
    cluster.run(30.0)
    cluster.kill(home)
    restart_all(cluster)
    assert_reported(cluster, other, id, "n1")


def test_an_earlier_removal_does_not_hide_a_loss() -> None:
    cluster = cluster_of(2, 1)
    other, home = cluster.hosts
    shop_on(cluster, other)
    cluster.answer(other, "remove", {"app": "shop"})
    cluster.run(10.0)
    id = shop_on(cluster, home)
    cluster.kill(home)
    cluster.run(15.0)
    assert_reported(cluster, other, id, "n1")


@pytest.mark.parametrize("down_s", first_of(0.0, 40.0))
def test_an_application_that_is_removed_while_a_member_is_down_is_not_lost(down_s: float) -> None:
    cluster = cluster_of(4, 1)
    phone, first = Phone(cluster), cluster.hosts[0]
    shop_on(cluster, first, resilience=2)
    cluster.kill(down := next(host for host in cluster.hosts[1:] if host.agent.deployments))
    cluster.run(down_s)
    cluster.answer(first, "remove", {"app": "shop"})
    assert phone.during(QUIET_S) == [f"{down.name} is down"]
    cluster.restart(first)
    cluster.run(35.0)
    assert not any("lost" in cluster.answer(host, "ps") for host in cluster.live())


def test_a_host_that_was_replaced_by_a_join_is_not_reported_again() -> None:
    cluster = cluster_of(3, 1)
    phone, (first, host, _) = Phone(cluster), cluster.hosts
    cluster.kill(host)
    assert phone.during(40.0) == ["n1 is down"]
    host.storage = MemoryStorage()
    cluster.start(host)
    cluster.join(host, first)
    assert phone.during(QUIET_S) == ["Resolved: n1 is down"]
    assert "all 2 other nodes are alive" in str(cluster.answer(first, "doctor"))
    restart_all(cluster)
    assert phone.during(QUIET_S) == []
    assert "all 2 other nodes are alive" in str(cluster.answer(first, "doctor"))
    cluster.kill(host)
    assert phone.during(QUIET_S) == ["n1 is down"]


def test_a_node_that_is_alone_says_that_it_may_have_missed_a_deploy() -> None:
    cluster = cluster_of(2, 1)
    alone, home = cluster.hosts

    def hint() -> str:
        return error_in(cluster.command(alone, "status", {"app": "shop"}).error).hint

    assert "reaches no other node" not in hint()
    cluster.kill(alone)
    cluster.run(20.0)
    shop_on(cluster, home)
    cluster.kill(home)
    cluster.start(alone)
    cluster.run(10.0)
    assert "reaches no other node" in hint()
