"""A journey in which three hosts are divided, and then the hosts with data are expelled and leave."""

from __future__ import annotations

import pytest

from tests.engines.agents import GaryCommandError
from tests.engines.applications import application, slots
from tests.engines.compose_projects import service, shop
from tests.engines.hosts import Cluster, Host

pytestmark = pytest.mark.engine

NODES = 3
WITHIN_S = 60.0


def deploy_database(hosts: Cluster, nodes: list[Host]) -> tuple[Host, list[Host]]:
    """Return the host that runs the database, and the others."""
    hosts.deploy(nodes[0], shop(db=service(volumes=["data:/named"])))
    (home,) = (host for host in nodes if host.running())
    return home, [host for host in nodes if host is not home]


def test_both_sides_of_a_partition_run_all_replicas_and_then_merge(hosts: Cluster, nodes: list[Host]) -> None:
    small, large = nodes[:1], nodes[1:]
    hosts.deploy(nodes[0], application(3, name="site"))
    hosts.divide(small, large)
    for side in (small, large):
        hosts.eventually_each_once(slots(3), WITHIN_S, f"all replicas run on {side}", on=side)
    small[0].agent.gary("scale", "site", "web=2", "--detach")
    hosts.unite()
    hosts.eventually_each_once(slots(2), WITHIN_S, "the scale has reached the other side, and each replica runs once")


def test_a_service_starts_without_its_data_only_if_an_operator_says_so(hosts: Cluster, nodes: list[Host]) -> None:
    home, (first, second) = deploy_database(hosts, nodes)
    home.power_off()
    hosts.eventually(lambda: not hosts.sees(first, nodes), WITHIN_S, "the host is reported dead")
    first.agent.gary("expel", home.name)
    hosts.eventually(
        lambda: home.name in str(second.agent.ask("/v1/deployments/shop")["missing"]), WITHIN_S, "db waits"
    )
    assert hosts.count() == 0
    left = first.agent.gary("release", "shop/db/1", "--to", second.name)["left"]
    assert [(each["node_name"], each["sources"]) for each in left] == [(home.name, ["data"])]
    hosts.eventually(second.running, WITHIN_S, "db starts empty on the chosen host")

    with pytest.raises(GaryCommandError, match="the data of shop/db/1 would be left behind"):
        second.agent.gary_lines("leave")
    second.agent.gary_lines("leave", "--abandon-data")
    hosts.eventually(first.running, WITHIN_S, "db starts empty on the last host")
    assert second.engine.volumes() == ["shop_data"]


@pytest.mark.soak
def test_a_host_whose_agent_lost_its_state_runs_its_database_again(hosts: Cluster) -> None:
    home, others = deploy_database(hosts, hosts.start_agents(NODES))
    home.power_off()
    hosts.eventually(lambda: hosts.sees(others[0], others), WITHIN_S, "the host is reported dead")
    home.power_on()
    home.agent.wipe()
    home.agent.start()
    home.agent.gary("join", "--token", others[0].agent.invite())
    hosts.eventually(home.running, WITHIN_S, "the database runs on its home node")
    assert [host.engine.volumes() for host in others] == [[], []]
