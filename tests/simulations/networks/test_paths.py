"""Tests that hosts detect broken tunnel paths, repair them or route around them, and blame only the right host."""

from __future__ import annotations

from collections.abc import Callable
from itertools import permutations

import pytest

from gary.core.agent import Agent
from gary.core.host.path_reports import NO_REPORT
from gary.core.node import Node
from gary.model.host_faults import HostFault
from gary.network.base import Wanted, router_of
from gary.spec import Mode, Service, Spec
from simulations.cluster import Cluster
from simulations.host import Host
from simulations.network import Impairment
from tests.simulations.networks.test_network_operation import network_of, running

EVERYWHERE = Spec("shop", (Service("web", image="web", mode=Mode.GLOBAL),))


def node_of(host: Host) -> Node:
    assert isinstance(host.agent, Agent)
    return host.agent.here


def limit(cluster: Cluster, size_bytes: int, *hosts: Host) -> Callable[[], None]:
    """Limit the size of the tunnel packets that arrive at ``hosts``."""
    assert cluster.wire is not None
    return cluster.wire.limit((lambda a, b: b in [host.address for host in hosts], size_bytes))


def router(host: Host) -> str:
    return router_of(network_of(host).applied.networks[0].subnets[0])


def is_connected(cluster: Cluster) -> bool:
    return all(network_of(a).delivers(router(a), router(b), 9000) for a, b in permutations(cluster.hosts, 2))


def requests(host: Host) -> list[bool]:
    """Send a large request to each replica that the host balances over, and return which ones succeed."""
    replicas = network_of(host).applied.networks[0].virtual[0].replicas
    return [network_of(host).delivers(router(host), replica, 9000) for replica in replicas]


def blamed(cluster: Cluster) -> list[Host]:
    return [host for host in cluster.hosts if HostFault.TUNNEL_BLOCKED in node_of(host).conditions.faults]


def configurations(cluster: Cluster) -> list[Wanted]:
    return [network_of(host).applied for host in cluster.hosts]


def test_a_blocked_host_gets_no_traffic_and_is_blamed_until_its_port_is_open() -> None:
    cluster = running(EVERYWHERE)
    before, undo = configurations(cluster), limit(cluster, 0, cluster.hosts[0])
    cluster.run(9.0)
    assert list(map(requests, cluster.hosts)) == [[True], [True] * 2, [True] * 2]
    assert all(peer.is_lost for peer in configurations(cluster)[0].peers)
    cluster.run(6.0)
    assert blamed(cluster) == cluster.hosts[:1]
    undo()
    cluster.run(15.0)
    assert (blamed(cluster), configurations(cluster)) == ([], before)


@pytest.mark.long
@pytest.mark.parametrize(("hosts", "blocked"), [(2, 1), (3, 3)])
def test_no_host_is_blamed_or_refused_unless_it_is_the_odd_one_out(hosts: int, blocked: int) -> None:
    cluster = running(EVERYWHERE, hosts)
    limit(cluster, 0, *cluster.hosts[:blocked])
    assert not cluster.run_until(lambda: bool(blamed(cluster)), 30.0)
    assert list(map(requests, cluster.hosts)) == [[True]] * hosts
    assert not any(peer.is_lost for wanted in configurations(cluster) for peer in wanted.peers)


@pytest.mark.long
def test_a_third_host_decides_between_two_and_the_blame_outlasts_the_work_and_the_agent() -> None:
    cluster = running(Spec("shop", (Service("web", image="web", replicas=2),)))
    blocked, other = (host for host in cluster.hosts if network_of(host).applied.networks)
    undo = limit(cluster, 0, blocked)
    cluster.run(25.0)
    assert blamed(cluster) == [blocked]
    cluster.answer(other, "remove", {"app": "shop"})
    assert not cluster.run_until(lambda: blamed(cluster) != [blocked], 40.0)
    assert not any(wanted.networks for wanted in configurations(cluster))
    cluster.kill(blocked, with_host=False)
    cluster.start(blocked)
    cluster.run(20.0)
    assert blamed(cluster) == [blocked]
    undo()
    cluster.run(20.0)
    assert (blamed(cluster), configurations(cluster)) == ([], [Wanted()] * 3)


@pytest.mark.long
@pytest.mark.parametrize("hosts", [3, 5])
def test_two_hosts_that_are_cut_off_from_each_other_use_a_relay_until_the_path_works(hosts: int) -> None:
    cluster = running(EVERYWHERE, hosts)
    before, pair = configurations(cluster), {cluster.hosts[0].address, cluster.hosts[2].address}
    undo = cluster.network.impair(Impairment(lambda a, b: {a, b} == pair, None))
    cluster.run(9.0)
    assert not cluster.run_until(lambda: not is_connected(cluster), 20.0)
    assert not any(node_of(host).conditions.unreachable for host in cluster.hosts)
    for host in cluster.hosts[:2]:
        cluster.kill(host, with_host=False)
        cluster.start(host)
        assert not cluster.run_until(lambda: not is_connected(cluster), 20.0)
    undo()
    cluster.run(10.0)
    assert configurations(cluster) == before


@pytest.mark.long
@pytest.mark.parametrize("hosts", [1, 3])
def test_a_low_path_mtu_is_used_until_full_size_packets_pass_again(hosts: int) -> None:
    cluster = running(EVERYWHERE)
    before, undo = configurations(cluster), limit(cluster, 1200, *cluster.hosts[:hosts])
    cluster.run(9.0)
    assert list(map(requests, cluster.hosts)) == [[True] * 3] * 3
    undo()
    cluster.run(10.0)
    assert configurations(cluster) == before


@pytest.mark.long
def test_a_flapping_path_stays_out_of_use() -> None:
    cluster, used = running(EVERYWHERE, 2), []
    for _ in range(4):
        undo = limit(cluster, 0, cluster.hosts[0])
        cluster.run(8.0)
        undo()
        cluster.run(15.0)
        used.append(len(requests(cluster.hosts[1])) == 2)
    assert used == [True, True, False, False]


@pytest.mark.long
def test_a_paused_or_restarting_agent_breaks_no_path() -> None:
    cluster = running(EVERYWHERE)
    cluster.pause(cluster.hosts[1])
    cluster.kill(cluster.hosts[2], with_host=False)
    cluster.clock.after(10.0, cluster.start, cluster.hosts[2])
    assert not cluster.run_until(lambda: node_of(cluster.hosts[0]).conditions.paths != NO_REPORT, 30.0)


@pytest.mark.long
def test_a_peer_that_never_answers_probes_and_reports_nothing_keeps_its_traffic() -> None:
    cluster = running(Spec("other", (Service("db", image="db"),)), 2)
    limit(cluster, 0, cluster.hosts[1])
    network_of(cluster.hosts[1]).watch({}, lambda sizes: None)  # Its agent gets no results from now on.
    cluster.deploy(cluster.hosts[0], EVERYWHERE)
    cluster.run(30.0)
    conditions = node_of(cluster.hosts[0]).conditions
    assert (conditions.paths.silent, conditions.unreachable) == ((node_of(cluster.hosts[1]).node,), ())


@pytest.mark.long
def test_a_rebooted_host_gets_no_traffic_while_its_agent_is_awaited() -> None:
    cluster = running(Spec("shop", (Service("web", image="web", replicas=3),)))
    assert cluster.wire is not None
    cluster.kill(cluster.hosts[2], with_host=False)
    cluster.wire.take_out(network_of(cluster.hosts[2]))
    cluster.run(9.0)
    assert node_of(cluster.hosts[0]).cluster.awaited
    assert not cluster.run_until(lambda: requests(cluster.hosts[0]) != [True] * 2, 15.0)


@pytest.mark.parametrize(("detection_s", "many"), [(3.0, 16), (1.0, 2)], ids=["dead", "suspected"])
def test_a_path_that_breaks_because_its_host_has_died_is_not_published(
    monkeypatch: pytest.MonkeyPatch, detection_s: float, many: int
) -> None:
    monkeypatch.setattr("simulations.tunnels.DETECTION_S", detection_s)  # A larger cluster declares a death later.
    monkeypatch.setattr("gary.core.networks.paths.MANY_PEERS", many)
    cluster = running(EVERYWHERE, 4)
    cluster.kill(cluster.hosts[-1])
    assert not cluster.run_until(lambda: any(node_of(host).cluster.paths for host in cluster.live()), 12.0)


def test_a_large_cluster_publishes_a_broken_path_only_after_gossip_has_dealt_with_its_dead_hosts(monkeypatch) -> None:
    monkeypatch.setattr("simulations.tunnels.DETECTION_S", 1.0)
    monkeypatch.setattr("gary.core.networks.paths.MANY_PEERS", 2)
    cluster = running(EVERYWHERE, 4)
    one, other, _, dead = cluster.hosts
    cluster.wire.limit((lambda *ends: {*ends} == {one.address, other.address}, 0))
    cluster.kill(dead)
    assert cluster.run_until(lambda: bool(node_of(one).conditions.paths.broken), 9.0)
    assert (node_of(one).conditions.paths.broken, len(node_of(one).cluster.alive)) == ((other.node,), 3)
