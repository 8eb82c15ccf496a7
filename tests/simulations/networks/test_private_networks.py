"""Tests that containers reach each other by DNS name on simulated private networks while hosts and agents fail."""

from __future__ import annotations

from dataclasses import replace
from ipaddress import IPv4Network

import pytest

from gary.core.agent import Agent
from gary.core.deployments.networks.addresses import RangeClaim
from gary.network.base import Wanted
from gary.spec import DEFAULT_NETWORK, Constraint, Network, Port, Service, Spec
from simulations.checkers.connections import Connections
from simulations.cluster import Cluster
from simulations.host import Host
from tests.simulations.support import SEEDS, cluster_of, growth, settled

pytestmark = pytest.mark.long

seeds = pytest.mark.parametrize("seed", SEEDS)
SHOP = Spec("shop", (Service("db", image="db"), Service("web", image="web", replicas=3)))


def addresses(cluster: Cluster) -> dict[str, str]:
    """Return the address of each slot's container, according to the document on its own host."""
    found = {}
    for host in cluster.live():
        assert host.agent is not None
        for deployment in host.agent.deployments.values():
            for promise in deployment.state.promises_of(host.node):
                found[promise.slot] = deployment.state.network.allocation.addresses(DEFAULT_NETWORK).get(
                    (host.node, promise.slot), ""
                )
    return found


def reaches(cluster: Cluster, slot: str, name: str) -> str:
    """Return the address that answers when the container of ``slot`` connects to ``name``, or "" if none does."""
    wire, source = cluster.wire, addresses(cluster).get(slot, "")
    assert wire is not None
    asking = next((host for host in wire.hosts.values() if source and host.network_of(source)), None)
    targets = asking.names(source, name) if asking else ()
    return next((end for target in targets if (end := wire.reaches(source, target))), "")


def all_reach(cluster: Cluster) -> bool:
    database = addresses(cluster).get("db/1", "")
    return database != "" and all(reaches(cluster, f"web/{index}", "db") == database for index in (1, 2, 3))


def host_of(cluster: Cluster, slot: str) -> Host:
    name = cluster.running()[slot][0]
    return next(host for host in cluster.hosts if host.name == name)


def connected(seed: int) -> Cluster:
    cluster = settled(cluster_of(6, seed, has_private_networks=True), SHOP)
    assert cluster.run_until(lambda: all_reach(cluster), 2.0)
    return cluster


@seeds
def test_each_container_has_an_address_of_its_own_and_reaches_the_others_by_name(seed: int) -> None:
    cluster = connected(seed)
    assert len({*addresses(cluster).values()} - {""}) == 4
    assert reaches(cluster, "db/1", "web.2") == addresses(cluster)["web/2"]
    assert reaches(cluster, "web/1", "nothing") == ""


@seeds
def test_a_name_follows_its_service_when_the_host_dies(seed: int) -> None:
    cluster = connected(seed)
    before, home = addresses(cluster)["db/1"], host_of(cluster, "db/1")
    cluster.kill(home)
    assert cluster.run_until(lambda: len(cluster.running()) == 4 and all_reach(cluster), 60.0)
    assert addresses(cluster)["db/1"] != before


@seeds
def test_containers_reach_each_other_while_agents_are_down_and_when_they_return(seed: int) -> None:
    cluster = connected(seed)
    before = addresses(cluster)
    wire = cluster.wire
    assert wire is not None
    for host in cluster.hosts:
        cluster.kill(host, with_host=False)
    cluster.run(5.0)
    for host in cluster.hosts:
        cluster.start(host)
    for _ in range(200):
        cluster.run(0.1)
        assert all(wire.reaches(before[f"web/{index}"], before["db/1"]) == before["db/1"] for index in (1, 2, 3))
    assert addresses(cluster) == before
    assert all_reach(cluster)


@seeds
def test_containers_stay_in_dns_while_their_agent_is_down(seed: int) -> None:
    cluster = connected(seed)
    home = host_of(cluster, "db/1")
    cluster.kill(home, with_host=False)
    cluster.run(15.0)
    asking = [slot for slot in ("web/1", "web/2", "web/3") if host_of(cluster, slot) is not home]
    wire = cluster.wire
    assert wire is not None
    for slot in asking:
        source = addresses(cluster)[slot]
        host = next(host for host in wire.hosts.values() if host.network_of(source))
        (target,) = host.names(source, "db")
        assert wire.reaches(source, target) != ""


@seeds
def test_all_replicas_run_although_some_hosts_have_no_private_networks(seed: int) -> None:
    cluster = Cluster(4, seed, has_private_networks=True)
    for host in cluster.hosts[:2]:
        host.lacks_network = True
    cluster.join_all()
    assert cluster.run_until(cluster.sees_all, 30.0)
    for place, host in enumerate(cluster.hosts):
        assert cluster.deploy(host, replace(SHOP, name=f"shop-{place}")).error is None
    assert cluster.run_until(lambda: sum(map(len, cluster.running().values())) == 16, 60.0)


@seeds
def test_a_service_that_needs_private_networks_runs_only_on_hosts_that_have_them_and_status_says_why(seed: int) -> None:
    cluster = Cluster(4, seed, has_private_networks=True)
    for host in cluster.hosts[:2]:
        host.lacks_network = True
    cluster.join_all()
    assert cluster.run_until(cluster.sees_all, 30.0)
    spec = Spec("shop", (Service("web", image="web", replicas=4, networks=("back",)),))
    settled(cluster, spec)
    assert {host for where in cluster.running().values() for host in where} == {"n2", "n3"}
    for host in cluster.hosts[2:]:
        cluster.kill(host)
    cluster.run(60.0)
    status = cluster.answer(cluster.hosts[0], "status", {"app": "shop"})
    assert "private networks are not available on the host" in repr(status)


@seeds
def test_a_network_changes_its_range_when_a_host_route_overlaps_it(seed: int) -> None:
    cluster = connected(seed)
    host, before = host_of(cluster, "db/1"), addresses(cluster)["db/1"]
    assert host.private_network is not None
    host.private_network.routes = (f"{before}/32",)  # Like the route of a VPN that has just started.
    assert cluster.run_until(lambda: before not in addresses(cluster).values(), 120.0)
    assert cluster.run_until(lambda: len(cluster.running()) == 4 and all_reach(cluster), 60.0)
    taken = IPv4Network(f"{before}/32")
    assert not any(taken.subnet_of(IPv4Network(network.addresses)) for network in host.private_network.applied.networks)


# Several networks


def in_two_networks(seed: int) -> tuple[Cluster, Connections]:
    """Deploy two applications. In each, ``web`` is in both networks, ``db`` in one and ``proxy`` in the other."""
    cluster, checker = cluster_of(6, seed, has_private_networks=True), Connections()
    cluster.watch(checker)
    networks = {"db": ("back",), "proxy": ("front",), "web": ("back", "front")}
    for name in ("shop", "blog"):
        services = tuple(Service(service, image="img", networks=given) for service, given in networks.items())
        settled(cluster, Spec(name, services))
    assert cluster.run_until(lambda: not list(checker.judge(cluster)), 10.0)
    return cluster, checker


@seeds
def test_containers_resolve_only_containers_that_share_a_network_with_them(seed: int) -> None:
    cluster, checker = in_two_networks(seed)
    cluster.kill(host_of(cluster, "db/1"))
    found = cluster.running
    assert cluster.run_until(lambda: len(found().get("db/1", ())) == 2 and not list(checker.judge(cluster)), 60.0)


def test_containers_are_recreated_when_their_network_changes_its_range() -> None:
    cluster, checker = in_two_networks(1)
    host = host_of(cluster, "db/1")
    assert isinstance(host.agent, Agent)
    deployment = next(iter(host.agent.deployments.values()))
    draft, before = deployment.document.draft(), cluster.started()
    draft.claim_range(RangeClaim(host.node, "back", 1, 1, IPv4Network("10.250.0.0/20")))
    deployment.write(draft, cluster.clock.now)
    assert cluster.run_until(lambda: len(before.keys() - cluster.started().keys()) == 2, 30.0)
    assert cluster.run_until(lambda: len(cluster.started()) == len(before) and not list(checker.judge(cluster)), 30.0)
    assert len(before.keys() - cluster.started().keys()) == 2, "only db and web of one application are recreated"


def test_the_checker_detects_missing_and_forbidden_connectivity() -> None:
    cluster, checker = in_two_networks(1)
    hosts = [host.private_network for host in cluster.hosts if host.private_network is not None]
    before = [host.applied for host in hosts]
    for host in hosts:
        host.applied = replace(
            host.applied, networks=tuple(replace(network, names=()) for network in host.applied.networks)
        )
    for complaint in ("by its DNS name", "by the hostname", "cannot reach the virtual IP"):
        assert any(complaint in violation for violation in checker.judge(cluster)), complaint
    for host, applied in zip(hosts, before, strict=True):
        host.applied = replace(applied, networks=tuple(replace(network, clients=()) for network in applied.networks))
    assert any("its own address first" in violation for violation in checker.judge(cluster))
    all_names = tuple(
        {name: given for host in before for network in host.networks for name, given in network.names}.items()
    )
    for host, applied in zip(hosts, before, strict=True):
        host.applied = replace(
            applied, networks=tuple(replace(network, names=all_names) for network in applied.networks)
        )
    assert any("can resolve the name" in violation for violation in checker.judge(cluster))


def test_containers_are_recreated_when_their_network_changed_its_range_while_their_agent_was_down() -> None:
    cluster, checker = cluster_of(6, 1, has_private_networks=True), Connections()
    cluster.watch(checker)
    settled(cluster, SHOP)
    down, other = host_of(cluster, "db/1"), host_of(cluster, "web/1")
    cluster.kill(down, with_host=False)
    (deployment,) = other.agent.deployments.values()
    draft = deployment.document.draft()
    draft.claim_range(RangeClaim(other.node, DEFAULT_NETWORK, 1, 1, IPv4Network("10.250.0.0/20")))
    deployment.write(draft, cluster.clock.now)
    cluster.run(5.0)
    cluster.start(down)
    cluster.run(70.0)
    assert len(cluster.running()) == 4
    assert list(checker.judge(cluster)) == []


# Addresses that are set in the Compose file


def with_subnet(subnet: str, replicas: int = 3) -> Spec:
    db = Service("db", image="db", networks=(DEFAULT_NETWORK,), addresses=((DEFAULT_NETWORK, "172.20.0.20"),))
    web = Service("web", image="web", networks=(DEFAULT_NETWORK,), replicas=replicas)
    return Spec("shop", (db, web), networks=(Network(DEFAULT_NETWORK, subnet=subnet),))


@pytest.mark.parametrize("subnet", ["172.20.0.0/24", "172.20.0.0/16"])
def test_a_service_keeps_its_static_address_on_any_host(subnet: str) -> None:
    cluster = settled(cluster_of(6, 1, has_private_networks=True), with_subnet(subnet))
    cluster.kill(host_of(cluster, "db/1"))
    assert cluster.run_until(lambda: len(cluster.running()) == 4 and all_reach(cluster), 60.0)
    found = addresses(cluster)
    assert all(IPv4Network(address).subnet_of(IPv4Network(subnet)) for address in found.values())
    assert cluster.wire.reaches(found["web/1"], "172.20.0.20") == found["db/1"]


def test_hosts_with_a_route_that_overlaps_the_subnet_decline_and_report_it() -> None:
    cluster = cluster_of(3, 1, has_private_networks=True)
    for host in cluster.hosts[:2]:
        host.private_network.routes = ("172.20.0.0/16",)
    cluster.run(65.0)
    settled(cluster, with_subnet("172.20.0.0/24"))
    assert {host for where in cluster.running().values() for host in where} == {"n2"}
    cluster.kill(cluster.hosts[2])
    cluster.run(60.0)
    status = cluster.answer(cluster.hosts[0], "status", {"app": "shop"})
    assert "address range 172.20.0.0/24 is already in use on this host" in repr(status)


def test_replicas_run_on_as_many_hosts_as_a_small_subnet_has_room_for() -> None:
    cluster = settled(cluster_of(8, 1, has_private_networks=True), with_subnet("172.20.0.0/25", replicas=8))
    assert cluster.run_until(lambda: len(cluster.running()) == 9 and all_reach(cluster), 30.0)
    assert len({host for where in cluster.running().values() for host in where}) == 5


# Ingress nodes


@seeds
def test_only_the_selected_ingress_nodes_publish_the_port_of_a_service_that_runs_elsewhere(seed: int) -> None:
    cluster = cluster_of(9, seed, has_private_networks=True)
    edge = Constraint("node.labels.zone", True, "z2")
    elsewhere = (replace(edge, equal=False),)
    web = Service("web", image="web", replicas=3, ingress=(Port(80, host=8080),), constraints=elsewhere)

    def answering() -> list[str]:
        return [host.name for host in cluster.live() if host.private_network.enters("tcp", 8080)]

    settled(cluster, Spec("shop", (replace(web, entries=(edge,)),)))
    cluster.run(100.0)  # Members that are no longer needed leave during this time.
    assert answering() == ["n2", "n5", "n8"]
    assert growth(cluster, 70.0) == []
    settled(cluster, Spec("shop", (replace(web, entries=(Constraint("node.hostname", True, "n5"),)),)))
    cluster.run(100.0)
    assert answering() == ["n5"]
    assert not cluster.hosts[8].agent.deployments


def test_a_node_that_has_left_a_deployment_gets_the_same_addresses_when_it_comes_back() -> None:
    cluster = cluster_of(2, 1, has_private_networks=True)
    for replicas in (2, 1, 2):
        settled(cluster, Spec("shop", (Service("web", image="web", replicas=replicas),), resilience=1))
        cluster.run(45.0)
        assert sum(bool(host.agent.deployments) for host in cluster.hosts) == replicas


def test_a_network_changes_its_range_for_the_only_host_that_a_service_may_run_on() -> None:
    cluster = connected(1)
    host = next(host for host in cluster.hosts if not host.agent.deployments)
    host.private_network.routes = (f"{addresses(cluster)['db/1']}/32",)
    cluster.run(65.0)
    pinned = Service("worker", image="worker", constraints=(Constraint("node.hostname", True, host.name),))
    settled(cluster, replace(SHOP, services=(*SHOP.services, pinned)))
    assert cluster.run_until(lambda: all_reach(cluster) and reaches(cluster, "worker/1", "db") != "", 30.0)


def test_a_host_in_a_cluster_is_ready_for_networks_before_the_first_deploy_and_until_it_leaves() -> None:
    def is_ready(host: Host) -> bool:
        return host.agent.here.networks._applied.stays_ready

    alone, cluster = (cluster_of(count, 1, has_private_networks=True) for count in (1, 3))
    alone.run(5.0)
    cluster.run(5.0)
    assert [is_ready(host) for host in (*alone.hosts, *cluster.hosts)] == [False, True, True, True]
    cluster.post(cluster.hosts[0], "leave", {})
    assert cluster.run_until(lambda: cluster.hosts[0].agent.here.networks._applied == Wanted(), 5.0, 0.01)
