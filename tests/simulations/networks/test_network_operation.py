"""Tests for private networks in command output, and for host networking at agent start and after a removal."""

from __future__ import annotations

import io
from dataclasses import replace
from ipaddress import IPv4Network

import pytest
from rich.console import Console, RenderableType

from gary.cli.networks.endpoints_output import endpoints_table
from gary.cli.networks.network_output import network_warnings
from gary.cli.status.status_output import status_page
from gary.core.agent import Agent
from gary.network.base import Wanted
from gary.network.memory import MemoryNetwork
from gary.spec import Mode, Network, Service, Spec
from simulations.cluster import Cluster
from simulations.host import Host
from tests.simulations.support import cluster_of, settled

SHOP = Spec("shop", (Service("db", image="db"), Service("web", image="web", replicas=3)))


def running(spec: Spec = SHOP, hosts: int = 3) -> Cluster:
    cluster = settled(cluster_of(hosts, 1, has_private_networks=True), spec)
    cluster.run(15.0)
    return cluster


def network_of(host: Host) -> MemoryNetwork:
    assert host.private_network is not None
    return host.private_network


def shown(renderable: RenderableType) -> list[list[str]]:
    """Render ``renderable`` and return the words of each line."""
    text = io.StringIO()
    Console(width=200, file=text).print(renderable)
    return [line.split() for line in text.getvalue().splitlines()]


def test_status_names_the_networks_with_their_ranges_and_services() -> None:
    services = (Service("db", image="db", networks=("back",)), Service("web", image="web", networks=("back", "front")))
    cluster = running(Spec("shop", services, networks=(Network("back", internal=True), Network("front"))))
    ranges = {
        network.is_internal: network.addresses
        for host in cluster.hosts
        for network in network_of(host).applied.networks
    }
    status = cluster.answer(cluster.hosts[0], "status", {"app": "shop"})
    assert status["networks"] == [
        {"name": "back", "range": ranges[True], "internal": True, "shared": None, "services": ["db", "web"]},
        {"name": "front", "range": ranges[False], "internal": False, "shared": None, "services": ["web"]},
    ]
    assert ["back", ranges[True], "internal", "db,", "web"] in shown(status_page(status))
    assert network_warnings(status) == []


def test_status_names_a_shared_network_and_not_its_key() -> None:
    cluster = cluster_of(1, 1, has_private_networks=True)
    (host,) = cluster.hosts
    assert cluster.deploy(host, Spec("proxy", (), networks=(Network("default", internal=True),))).error is None
    key = cluster.answer(host, "network", {"app": "proxy"})["key"]
    edge = Network("edge", external_name="proxy", key=key)
    assert cluster.deploy(host, Spec("shop", (Service("web", image="web", networks=("edge",)),), networks=(edge,)))
    cluster.run(15.0)
    status, (applied,) = cluster.answer(host, "status", {"app": "shop"}), network_of(host).applied.networks
    assert ["edge", applied.addresses, "internal,", "shared", "as", "proxy", "web"] in shown(status_page(status))
    assert key not in repr(status)
    assert "web" in [row["name"] for row in cluster.answer(host, "endpoints", {"app": "proxy"})["names"]]


@pytest.mark.long
def test_endpoints_shows_the_dns_names_even_on_a_member_without_containers() -> None:
    cluster = running(Spec("shop", (Service("db", image="db"),)))
    (applied,) = (network for host in cluster.hosts for network in network_of(host).applied.networks)
    for host in cluster.hosts:
        answer = cluster.answer(host, "endpoints", {"app": "shop"})
        assert {row["name"]: tuple(row["addresses"]) for row in answer["names"]} == {
            name: addresses for name, addresses in applied.names if not name.endswith(".shop_default")
        }
        assert ["db", "default", *dict(applied.names)["db"]] in shown(endpoints_table(answer, is_verbose=True))
        assert [row[0] for row in shown(endpoints_table(answer)) if row] == ["No", "Add"]


@pytest.mark.long
def test_private_routes_of_a_host_are_avoided_even_outside_its_network_range() -> None:
    cluster = running()
    host = cluster.hosts[0]
    network_of(host).routes = ("192.168.7.0/24", "203.0.113.0/24")
    cluster.run(61.0)
    assert isinstance(host.agent, Agent)
    (deployment,) = host.agent.deployments.values()
    assert list(deployment._node.networks.occupied(deployment.id)) == [IPv4Network("192.168.7.0/24")]


def findings(cluster: Cluster, host: Host, check: str) -> list[tuple[str, str]]:
    found = cluster.answer(host, "doctor", {})["findings"]
    return [
        (finding["verdict"], f"{finding['what']}; {finding['remedy']}")
        for finding in found
        if finding["check"] == check
    ]


@pytest.mark.long
@pytest.mark.parametrize(
    ("size_bytes", "verdict", "message"),
    [
        (1420, "ok", "1420 bytes reach n1, n2"),
        (1360, "problem", "to n1; set network_mtu = 1360"),
        (1200, "problem", "to n1; the path MTU is too low"),
        (0, "problem", "n1 (UDP port 51820); open"),
    ],
)
def test_doctor_probes_the_tunnel_and_suggests_a_fix(size_bytes: int, verdict: str, message: str) -> None:
    cluster = running()
    network_of(cluster.hosts[1]).size_bytes_max = size_bytes
    (found,) = findings(cluster, cluster.hosts[0], "tunnel")
    assert (found[0], message in found[1]) == (verdict, True), found


@pytest.mark.long
def test_doctor_reports_no_blocked_port_for_a_dead_peer() -> None:
    cluster = running()
    cluster.kill(cluster.hosts[1])
    cluster.run(30.0)
    assert [verdict for verdict, _ in findings(cluster, cluster.hosts[0], "tunnel")] == ["ok"]


@pytest.mark.long
def test_doctor_reports_host_routes_that_overlap_the_network_range() -> None:
    cluster = running()
    host = cluster.hosts[0]
    used = network_of(host).applied.networks[0].addresses
    unused = next(subnet for subnet in ("10.128.0.0/20", "10.129.0.0/20") if subnet != used)
    for route, verdict in (
        ("192.168.7.0/24", "ok"),
        (unused, "warning"),
        (used, "problem"),
        ("10.128.0.0/9", "problem"),
    ):
        network_of(host).routes = (route,)
        (found,) = findings(cluster, host, "range")
        assert found[0] == verdict
        assert verdict == "ok" or (route in found[1] and "network_range" in found[1])


def test_doctor_says_to_remove_a_route_into_a_network_because_the_network_keeps_its_range() -> None:
    cluster = running()
    host = cluster.hosts[0]
    network_of(host).routes = (network_of(host).applied.networks[0].addresses,)
    (found,) = (each for each in cluster.answer(host, "doctor")["findings"] if each["check"] == "range")
    assert found["remedy"].startswith("remove or narrow those routes")
    network_of(host).routes = ()
    assert [verdict for verdict, _ in findings(cluster, host, "range")] == ["ok"]


@pytest.mark.long
def test_a_restarted_agent_serves_all_dns_names_before_it_reaches_a_peer_and_changes_nothing_else() -> None:
    cluster = running(replace(SHOP, services=(Service("all", image="all", mode=Mode.GLOBAL), *SHOP.services)))
    network = network_of(cluster.hosts[0])
    before = network.applied
    for host in cluster.hosts:
        cluster.kill(host, with_host=False)
    network.applied = replace(before, networks=tuple(replace(applied, names=()) for applied in before.networks))
    cluster.start(cluster.hosts[0])
    for _ in range(16):
        cluster.run(0.5)
        assert network.applied == before


@pytest.mark.long
@pytest.mark.parametrize("down", [1, 2])
def test_an_agent_that_starts_while_others_are_down_keeps_the_tunnels_to_their_hosts(down: int) -> None:
    cluster = running()
    network = network_of(cluster.hosts[0])
    before = set(network.applied.peers)
    for host in cluster.hosts[: 1 + down]:
        cluster.kill(host, with_host=False)
    cluster.run(8.0)
    cluster.start(cluster.hosts[0])
    for _ in range(20):
        cluster.run(1.0)
        routes = {(peer.key, peer.endpoint, peer.routed, peer.is_lost) for peer in network.applied.peers}
        assert routes == {(peer.key, peer.endpoint, peer.routed, False) for peer in before}


@pytest.mark.long
@pytest.mark.parametrize(("is_down", "engine_is_slow"), [(False, False), (True, False), (True, True)])
def test_networks_are_removed_after_the_last_container_of_a_removed_application(
    is_down: bool, engine_is_slow: bool
) -> None:
    """An engine refuses to remove a network that still has containers."""
    cluster = running()
    host = cluster.hosts[0]
    network, before = network_of(host), network_of(host).applied
    if is_down:
        cluster.kill(host, with_host=False)
    cluster.answer(cluster.hosts[1], "remove", {"app": "shop"})
    if is_down:
        cluster.run(5.0)
        if engine_is_slow:
            host.engine.go_down()
        cluster.start(host)
    if engine_is_slow:  # The agent learns of the removal before it has listed its containers.
        cluster.run(3.0)
        host.engine.come_up()
    for _ in range(2000):
        if any(host.name in where for where in cluster.running().values()):
            network.applied = before
        cluster.run(0.01)
    assert not cluster.running()
    assert [network_of(each).applied for each in cluster.hosts] == [Wanted()] * 3


@pytest.mark.long
@pytest.mark.parametrize("down", [0, 1])
def test_a_host_reports_a_removal_as_finished_only_when_its_subnets_and_ports_are_free(down: int) -> None:
    cluster = running()
    for host in cluster.hosts[:down]:
        cluster.kill(host)
    hosts = cluster.hosts[down:]
    cluster.answer(hosts[0], "remove", {"app": "shop"})
    for _ in range(2000):
        cluster.run(0.005)
        assert all(host.agent.deployments or not network_of(host).applied.networks for host in hosts)
    assert not any(host.agent.deployments for host in hosts)


@pytest.mark.long
def test_connections_to_a_host_are_reset_if_it_dies_while_none_of_its_replicas_is_healthy() -> None:
    cluster = running(Spec("shop", (Service("web", image="web", mode=Mode.GLOBAL),)), hosts=2)
    survivor, victim = cluster.hosts

    def states() -> set[str]:
        return {slot["state"] for slot in cluster.answer(survivor, "status", {"app": "shop"})["slots"]}

    cluster.kill(victim)
    cluster.start(victim)
    assert cluster.run_until(lambda: "starting" in states(), 30.0)
    cluster.kill(victim)
    cluster.run(10.0)
    assert [peer.is_lost for peer in network_of(survivor).applied.peers] == [True]
