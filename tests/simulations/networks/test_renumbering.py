"""A network gets another address range if its own is in use on the only host that can take a slot."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from ipaddress import IPv4Network

import pytest

from gary.core.deployments.networks.addresses import RANGE_PREFIX, SPACE
from gary.spec import DEFAULT_NETWORK, Constraint, Network, Service, Spec
from simulations.checkers.connections import Connections
from simulations.cluster import Cluster
from simulations.host import Host
from tests.simulations.support import app, growth, is_whole, settled

pytestmark = pytest.mark.long

POOL = tuple(SPACE.subnets(new_prefix=RANGE_PREFIX))
A, B, C, D = POOL[:4]
ROUTES_READ_S = 61.0


def routes_except(free: Sequence[IPv4Network]) -> tuple[str, ...]:
    """Return routes that cover the whole pool except ``free``."""
    routes = [SPACE]
    for range in free:
        routes = [
            part for route in routes for part in (route.address_exclude(range) if range.subnet_of(route) else [route])
        ]
    return tuple(map(str, routes))


def cluster_with(*free: Sequence[IPv4Network]) -> Cluster:
    """Return a cluster with a host for each item of ``free``: the only ranges of the pool that it has no route to."""
    cluster = Cluster(len(free), 1, has_private_networks=True)
    cluster.form()
    for host, ranges in zip(cluster.hosts, free, strict=True):
        host.private_network.routes = routes_except(ranges)
    cluster.run(ROUTES_READ_S)
    return cluster


def shop(replicas: int, **service: object) -> Spec:
    return app(replicas, replicas_per_node_max=1, **service)


def blog_on(host: Host) -> Spec:
    pinned = (Constraint("node.hostname", True, host.name),)
    return Spec("blog", (Service("blog", image="img", constraints=pinned),), resilience=1)


def ranges_on(host: Host) -> list[IPv4Network]:
    return sorted(IPv4Network(network.addresses) for network in host.private_network.applied.networks)


def network_events(cluster: Cluster) -> list[str]:
    return [event.message for host in cluster.live() for event in host.agent.events if event.kind == "network"]


def missing(cluster: Cluster, host: Host) -> list[dict]:
    return cluster.answer(host, "status", {"app": "shop"})["missing"]


def colliding(*later: Sequence[IPv4Network]) -> Cluster:
    """Run ``shop`` on n0 and n1, and ``blog`` on n2, both in range A. Then make ``later`` each host's free ranges."""
    cluster = cluster_with(*[[A]] * len(later))
    first, _, third, *_ = cluster.hosts
    settled(cluster, blog_on(third), third)
    others = tuple(Constraint("node.hostname", False, host.name) for host in cluster.hosts[2:])
    settled(cluster, shop(2, constraints=others), first)
    settled(cluster, shop(2), first)
    for host, ranges in zip(cluster.hosts, later, strict=True):
        host.private_network.routes = routes_except(ranges)
    cluster.run(ROUTES_READ_S)
    assert [ranges_on(host) for host in cluster.hosts[:3]] == [[A]] * 3
    return cluster


@pytest.mark.parametrize("victim", [0, 1])
def test_a_network_is_renumbered_for_the_only_host_that_can_take_over_a_slot(victim: int) -> None:
    cluster, checker = colliding(*[[A, B]] * 3), Connections()
    cluster.watch(checker)
    survivor, third, before = cluster.hosts[1 - victim], cluster.hosts[2], cluster.started()
    cluster.kill(cluster.hosts[victim])
    assert cluster.run_until(lambda: ranges_on(third) == [A, B] and is_whole(cluster, survivor), 12.0, 0.5)
    assert ranges_on(survivor) == [B]
    assert len(before.keys() & cluster.started().keys()) == 1, "the other application keeps its container"
    assert network_events(cluster) == [
        f"moving network default to {B} and recreating its containers: {A} is already in use on this host"
    ]
    assert list(checker.judge(cluster)) == []


@pytest.mark.soak
def test_a_host_without_a_conflict_is_preferred_to_several_with_one() -> None:
    cluster = colliding([A, B], [A, B], [A, B], [A, B], [B], [B])  # n2 and n5 are in the zone without a replica.
    before = cluster.started()
    settled(cluster, shop(3))
    assert cluster.running()["web/3"] == ["n3"]
    assert before.keys() <= cluster.started().keys()
    assert network_events(cluster) == []


def test_the_new_range_is_free_on_all_hosts_of_the_deployment() -> None:
    cluster = colliding([A, B, D], [A, C, D], [A, B, C, D])
    settled(cluster, shop(3))
    assert [ranges_on(host) for host in cluster.hosts] == [[D], [D], [A, D]]


@pytest.mark.soak
def test_a_network_keeps_its_range_and_stays_quiet_if_no_range_is_free_on_all_hosts() -> None:
    cluster = colliding([A, C], [A, C], [A, *POOL[8:24]])
    before = cluster.started()
    cluster.deploy(cluster.hosts[0], shop(3))
    cluster.run(90.0)
    assert [ranges_on(host) for host in cluster.hosts] == [[A]] * 3
    assert cluster.started() == before
    assert growth(cluster, 130.0) == []
    reason = f"{A} is already in use on this host, and network default found no other free range"
    assert network_events(cluster).count(reason) == 1
    assert reason in repr(cluster.answer(cluster.hosts[0], "status", {"app": "shop"}))


@pytest.mark.soak
def test_two_hosts_without_a_common_range_do_not_pass_a_slot_back_and_forth() -> None:
    cluster = colliding([A], [A], [A, B], [C])
    cluster.deploy(cluster.hosts[0], shop(3))
    cluster.run(30.0)
    events = network_events(cluster)
    cluster.run(200.0)
    assert network_events(cluster) == events
    assert sum(event.startswith("moving") for event in events) == 1


def test_two_hosts_that_each_lose_the_range_of_the_other_stop_renumbering() -> None:
    cluster = settled(cluster_with([A], [A]), shop(2))
    for host, free in zip(cluster.hosts, (B, C), strict=True):
        host.private_network.routes = routes_except([free])
    cluster.run(ROUTES_READ_S + 10.0)
    assert growth(cluster, 130.0) == []


@pytest.mark.soak
def test_a_host_with_a_full_pool_takes_the_slot_once_a_range_is_free() -> None:
    cluster = colliding([A, B], [A, B], [A])
    before = cluster.started()
    cluster.deploy(cluster.hosts[0], shop(3))
    cluster.run(20.0)
    assert (cluster.started(), network_events(cluster)) == (before, [])
    cluster.hosts[2].private_network.routes = routes_except([A, B])
    assert cluster.run_until(lambda: is_whole(cluster, cluster.hosts[0]), 200.0, 5.0)


def test_a_range_that_the_compose_file_states_is_never_renumbered() -> None:
    cluster = cluster_with([A, B], [B])
    cluster.deploy(cluster.hosts[0], replace(shop(2), networks=(Network(DEFAULT_NETWORK, subnet=str(A)),)))
    cluster.run(20.0)
    assert [ranges_on(host) for host in cluster.hosts] == [[A], []]
    assert f"address range {A} is already in use" in repr(missing(cluster, cluster.hosts[0]))


def test_each_live_node_counts_once_among_those_that_declined() -> None:
    cluster = colliding([A], [A], [A], [B])
    cluster.hosts[3].private_network.routes = routes_except([])
    cluster.run(ROUTES_READ_S)
    cluster.deploy(cluster.hosts[0], shop(3))
    for alive in (4, 3):
        cluster.run(10.0)
        for _ in range(10):
            cluster.run(0.7)
            (row,) = missing(cluster, cluster.hosts[0])
            assert (row["asked"], sorted(row["declined"].values())) == (alive, [alive - 2, 2]), row
            assert "failed" not in repr(row)
        cluster.kill(cluster.hosts[alive - 1])


def test_a_range_with_the_address_of_a_peer_behind_the_default_route_is_not_chosen() -> None:
    cluster = Cluster(2, 1, has_private_networks=True)
    first, peer = cluster.hosts
    peer.address = f"{A[9]}:7946"
    cluster.form()
    first.private_network.routes = routes_except([A])
    cluster.run(ROUTES_READ_S)
    cluster.deploy(first, blog_on(first))
    cluster.run(30.0)
    assert ranges_on(first) == []
    first.private_network.routes = routes_except([A, B])
    assert cluster.run_until(lambda: ranges_on(first) == [B], 3 * ROUTES_READ_S)
