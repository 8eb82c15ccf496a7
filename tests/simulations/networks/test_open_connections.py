"""What agents tell their hosts about the open connections to other hosts and to floating addresses."""

from dataclasses import replace

import pytest

from gary.core.networks.lost_peers import GAP_S, OUTAGE_S
from gary.network.base import Standing
from gary.spec import Spec
from tests.simulations.floating import Site, service
from tests.simulations.networks.test_network_gaps_for_traffic import DATABASE, shop, web_and_client
from tests.simulations.networks.test_network_operation import network_of
from tests.simulations.traffic import EDGE, Running, traffic_of

pytestmark = pytest.mark.long


def standing(server: Running, client: Running) -> Standing | None:
    listed = (each for network in network_of(client.host).applied.networks for each in network.containers)
    return next((found for address, found in listed if address in server.addresses), None)


@pytest.mark.parametrize("is_shared", [False, True])
def test_a_database_without_an_agent_keeps_its_clients_exactly_until_it_has_failed_over(is_shared: bool) -> None:
    apart = [Spec(each.name, (replace(each, networks=("edge",)),), networks=(EDGE,)) for each in DATABASE.services]
    traffic = traffic_of(*(apart if is_shared else [DATABASE]))
    traffic.cluster.run(30.0)
    old, client = web_and_client(traffic)
    traffic.cluster.pause(old.host)
    assert traffic.cluster.run_until(lambda: standing(old, client) in (None, Standing.REPLACED), 60.0, 0.1)
    (new,) = (each for each in traffic.running(old.slot) if each.host is not old.host)
    assert standing(new, client) is Standing.HEALTHY
    assert standing(old, client) is (None if is_shared else Standing.REPLACED)  # Its fence answers no ping.


def test_a_stateless_replica_keeps_its_clients_through_a_short_pause_of_its_agent() -> None:
    traffic = traffic_of(shop())
    web, client = web_and_client(traffic)
    traffic.cluster.pause(web.host)
    assert not traffic.cluster.run_until(lambda: standing(web, client) is Standing.REPLACED, 25.0)
    assert traffic.cluster.run_until(lambda: standing(web, client) is Standing.REPLACED, 25.0)


def test_a_replica_whose_agent_has_crashed_loses_its_clients_once_its_replacement_is_healthy() -> None:
    traffic = traffic_of(shop())
    old, client = web_and_client(traffic)
    traffic.cluster.kill(old.host, with_host=False)

    def is_replaced() -> bool:
        others = (each for each in traffic.running(old.slot) if each.host is not old.host)
        return any(standing(each, client) is Standing.HEALTHY for each in others)

    assert traffic.cluster.run_until(is_replaced, 60.0, 0.1)
    assert traffic.cluster.run_until(lambda: standing(old, client) is Standing.REPLACED, 2.0, 0.1)


def test_connections_wait_longer_on_the_side_that_is_cut_off() -> None:
    cluster = traffic_of(shop()).cluster
    alone, *others = cluster.hosts
    cluster.partition([alone], others)
    for wait_s, expected in ((GAP_S, [{True}, {True}]), (GAP_S, [{True}, {False}]), (OUTAGE_S, [{False}, {False}])):
        cluster.run(wait_s)
        peers = (network_of(host).applied.peers for host in (alone, others[0]))
        assert [{peer.is_awaited for peer in own if peer.is_lost} for own in peers] == expected


def test_the_next_holder_of_an_address_resets_the_clients_of_a_dead_one() -> None:
    site = Site()
    holder, lan = site.deploy(), site.cluster.lan
    lan.clients[holder.name] = b"a client"
    site.cluster.run(10.0)
    assert not lan.probed
    site.cluster.kill(holder)
    successor = site.until_served(15.0, but=holder)
    site.wait(lambda: lan.probed == {(successor.name, b"a client")}, 2.0)
    for wait_s, is_probing in ((15.0, True), (15.0, False)):
        site.cluster.run(wait_s)
        lan.probed.clear()
        site.cluster.run(4.0)
        assert bool(lan.probed) is is_probing


@pytest.mark.parametrize("off_s", [0.5, 1.5, 3.0, 8.0])
def test_the_clients_of_a_holder_that_reboots_are_reset_whichever_node_holds_the_address_next(off_s: float) -> None:
    site = Site()
    holder, lan = site.deploy(), site.cluster.lan
    lan.clients[holder.name] = b"a client"
    site.cluster.run(10.0)
    site.cluster.kill(holder)
    lan.clients.clear()
    site.cluster.run(off_s)
    site.cluster.start(holder)
    successor = site.until_served(15.0)
    site.wait(lambda: (successor.name, b"a client") in lan.probed, 2.0)


def test_a_node_that_joins_the_application_to_replace_a_dead_holder_resets_its_clients() -> None:
    site = Site()
    holder, cluster, lan = site.deploy(service(replicas=1)), site.cluster, site.cluster.lan
    for host in site.others(holder):
        host.engine.go_down()
    cluster.start(new := cluster.add())
    cluster.join(new, holder)
    lan.clients[holder.name] = b"a client"
    cluster.run(10.0)
    assert not new.agent.deployments
    cluster.kill(holder)
    assert site.until_served(30.0, but=holder) is new
    site.wait(lambda: (new.name, b"a client") in lan.probed, 2.0)
