"""Tests that a database stays on the node that has its data, through engine, container, agent and deploy failures."""

from __future__ import annotations

import time
from pathlib import Path
from typing import Any

import pytest

from gary.core.deployments.containers.outages import ENGINE_FAILOVER_S
from tests.engines.agents import GaryCommandError
from tests.engines.applications import application
from tests.engines.hosts import Cluster, Host

pytestmark = pytest.mark.engine

BACK_WITHIN_S = 60.0
HEALED_WITHIN_S = 20.0


def database(line: str = "exec sleep 1000000", **service: Any) -> dict[str, Any]:
    """Return a service that counts its starts in a named volume, which reveals a start on an empty volume."""
    file = application(1, name="shop", command=("sh", "-c", f"echo start >> /data/starts; {line}"))
    file["volumes"] = {"data": {}}
    file["services"]["web"] |= {"volumes": ["data:/data"], **service}
    return file


def deploy_database(hosts: Cluster, *, count: int = 3) -> tuple[list[Host], Host]:
    """Start a cluster and deploy the database. Return all hosts, and the host that runs the database."""
    everyone = hosts.start_agents(count)
    hosts.deploy(everyone[0], database())
    (home,) = [host for host in everyone if host.running()]
    return everyone, home


def starts(home: Host) -> int:
    volume = home.engine.ask("GET", "/volumes/shop_data")
    return len((Path(volume["Mountpoint"]) / "starts").read_text().split())


def is_nowhere_else(everyone: list[Host], home: Host) -> bool:
    """Whether no other live host has the volume."""
    return all("shop_data" not in host.engine.volumes() for host in everyone if host is not home and host.is_on)


def runs_at(home: Host) -> bool:
    return [container.slot for container in home.running()] == ["web/1"]


@pytest.mark.soak
def test_a_database_stays_on_its_node_through_crashes_a_bad_version_a_removal_and_a_stopped_engine(
    hosts: Cluster,
) -> None:
    everyone, home = deploy_database(hosts)
    other = next(host for host in everyone if host is not home)

    def comes_back(after: str) -> None:
        hosts.eventually(lambda: runs_at(home), BACK_WITHIN_S, f"the database runs on its home node after {after}")
        assert is_nowhere_else(everyone, home), after

    for replicas in (0, 1):
        other.agent.gary("scale", "shop", f"web={replicas}")
    assert runs_at(home)
    other.agent.gary("remove", "shop")
    hosts.eventually(lambda: hosts.count() == 0, HEALED_WITHIN_S, "the database is removed")
    hosts.deploy(other, database())
    comes_back("a removal and a deploy on another host")
    assert starts(home) == 3

    home.engine.stop()
    time.sleep(ENGINE_FAILOVER_S + 5.0)  # a slot without data would have failed over by now
    home.engine.start()
    comes_back("its engine was stopped")
    hosts.eventually(lambda: starts(home) == 4, BACK_WITHIN_S, "the database has started again")

    check = {"test": "test ! -e /data/sick", "interval": "0.2s", "retries": 3}
    turns_sick = "rm -f /data/sick; sleep 5; touch /data/sick; exec sleep 1000000"
    hosts.deploy(everyone[1], database(turns_sick, healthcheck=check), "--detach")
    hosts.eventually(lambda: starts(home) >= 6, BACK_WITHIN_S, "the unhealthy database is restarted")
    hosts.deploy(everyone[2], database())
    comes_back("a bad version")

    until = time.monotonic() + 15.0
    while time.monotonic() < until:
        for container in home.running():
            home.engine.ask("POST", f"/containers/{container.id}/kill")
        time.sleep(0.1)  # polling interval
    comes_back("crashes")


@pytest.mark.soak
def test_a_database_does_not_fail_over_while_its_engine_hangs(hosts: Cluster) -> None:
    everyone, home = deploy_database(hosts)
    home.engine.hang()
    time.sleep(90.0)  # the duration of the hang
    assert is_nowhere_else(everyone, home)
    home.engine.go_on()
    hosts.eventually(lambda: runs_at(home), BACK_WITHIN_S, "the database runs on its home node")
    assert starts(home) == 1, "the database was never stopped"
    assert is_nowhere_else(everyone, home)


def test_a_host_with_data_leaves_only_with_abandon_data(hosts: Cluster) -> None:
    everyone, home = deploy_database(hosts)
    with pytest.raises(GaryCommandError, match="the data of shop/web/1 would be left behind"):
        home.agent.gary_lines("leave")
    assert runs_at(home)
    home.agent.gary_lines("leave", "--abandon-data")
    others = [host for host in everyone if host is not home]
    hosts.eventually_each_once(["web/1"], HEALED_WITHIN_S, "the database starts empty elsewhere", on=others)


@pytest.mark.soak
def test_a_host_whose_agent_lost_its_state_runs_its_database_again(hosts: Cluster) -> None:
    everyone, home = deploy_database(hosts)
    others = [host for host in everyone if host is not home]
    home.power_off()
    time.sleep(10.0)  # long enough for a service without data to fail over
    assert hosts.count(others) == 0
    home.power_on()
    home.agent.wipe()
    home.agent.start()
    home.agent.gary("join", "--token", others[0].agent.invite())
    hosts.eventually(lambda: runs_at(home), BACK_WITHIN_S, "the database runs on its home node")
    assert is_nowhere_else(everyone, home)


def test_a_service_with_data_on_an_expelled_host_waits_until_an_operator_moves_it(hosts: Cluster) -> None:
    everyone, home = deploy_database(hosts)
    first, second = [host for host in everyone if host is not home]
    home.power_off()
    hosts.eventually(lambda: not hosts.sees(first, everyone), HEALED_WITHIN_S, "the host is reported dead")
    first.agent.gary("expel", home.name)
    time.sleep(5.0)  # long enough for a failover
    assert hosts.count([first, second]) == 0
    (missing,) = second.agent.ask("/v1/deployments/shop")["missing"]
    assert home.name in missing["detail"]
    left = first.agent.gary("release", "shop/web/1", "--to", second.name)["left"]
    assert [(each["node_name"], each["sources"]) for each in left] == [(home.name, ["data"])]
    hosts.eventually(lambda: runs_at(second), HEALED_WITHIN_S, "the database runs on the chosen host")


def test_a_volume_is_listed_and_can_be_removed_only_when_unused(hosts: Cluster) -> None:
    (host,) = hosts.start_agents(1)
    hosts.deploy(host, database())
    (listed,) = host.agent.gary("volumes", "--sizes")["volumes"]
    assert (listed["name"], listed["deployment"], listed["needed_by"]) == ("shop_data", "shop", ["web/1"])
    assert listed["size_bytes"] > 0
    (shown,) = host.agent.ask("/v1/deployments/shop")["data"]
    assert (shown["node_name"], shown["source"], shown["size_bytes"]) == (host.name, "data", listed["size_bytes"])
    with pytest.raises(GaryCommandError, match="shop_data: it has the data of replica shop/web/1"):
        host.agent.gary("volumes", "--remove", "shop_data")
    host.agent.gary("remove", "shop")
    hosts.eventually(lambda: hosts.count() == 0, HEALED_WITHIN_S, "the database is removed")
    (left,) = host.agent.gary("volumes")["volumes"]
    assert left["needed_by"] == []
    host.agent.gary("volumes", "--remove", "shop_data")
    assert host.engine.volumes() == []
