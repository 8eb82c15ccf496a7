"""Tests for shared networks: one proxy serves several applications, also when hosts fail and agents restart."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from gary.core.agent import Agent
from gary.core.deployments.documents.membership_proofs import proof_of_instance
from gary.core.deployments.networks.addresses import shared_slot
from gary.core.io.effects import Effect
from gary.core.messaging.messages import OrphanQuery
from gary.spec import DEFAULT_NETWORK, Network, Service, Spec, to_json
from simulations.cluster import Cluster
from simulations.host import Host
from tests.simulations.support import SEEDS, cluster_of

seeds = pytest.mark.parametrize("seed", SEEDS)
NETWORK = Spec("edge", (), networks=(Network(DEFAULT_NETWORK),))
SHARED = (Network("proxy", external_name="edge"),)


def application(name: str, service: str, networks: tuple[str, ...] = ("proxy",), replicas: int = 1) -> Spec:
    services = (Service("db", image="db"), Service(service, image=service, networks=networks, replicas=replicas))
    return Spec(name, services, networks=SHARED if "proxy" in networks else ())


FRONT, SHOP = application("front", "traefik"), application("shop", "web", (DEFAULT_NETWORK, "proxy"), replicas=2)
ISOLATED = application("apart", "other", (DEFAULT_NETWORK,))


def address(cluster: Cluster, application: str, slot: str, network: str = "edge") -> str:
    """Return the address of the slot's container according to its own host's document, or "" if it has none."""
    for host in cluster.live():
        assert host.agent is not None
        held = {deployment.name: deployment for deployment in host.agent.deployments.values()}
        if application not in held or network not in held:
            continue
        if slot in [promise.slot for promise in held[application].state.promises_of(host.node)]:
            address_key = slot if network == application else shared_slot(held[application].id, slot)
            return held[network].state.network.allocation.addresses(DEFAULT_NETWORK).get((host.node, address_key), "")
    return ""


def reached(cluster: Cluster, source: str, name: str) -> str:
    """Return the address that answers when the container at ``source`` connects to ``name``, or "" if none does."""
    assert cluster.wire is not None
    source_network = next((host for host in cluster.wire.hosts.values() if source and host.network_of(source)), None)
    targets = source_network.names(source, name) if source_network else ()
    return next((end for target in targets if (end := cluster.wire.reaches(source, target))), "")


def proxy_reaches_shop(cluster: Cluster) -> bool:
    """Whether the proxy can reach a web container of the shop."""
    found = reached(cluster, address(cluster, "front", "traefik/1"), "web")
    return found != "" and found in (address(cluster, "shop", "web/1"), address(cluster, "shop", "web/2"))


def host_of(cluster: Cluster, slot: str) -> Host:
    (name,) = cluster.running()[slot]
    return next(host for host in cluster.hosts if host.name == name)


def cluster_with_proxy(seed: int, **options: Any) -> Cluster:
    cluster = cluster_of(8, seed, has_private_networks=True, **options)
    for index, spec in enumerate((NETWORK, FRONT, SHOP, ISOLATED)):
        reply = cluster.deploy(cluster.hosts[index * 2], spec)
        assert reply.error is None, reply.error
        cluster.run(1.5)  # Wait until all nodes know the deployment's members.
    assert cluster.run_until(lambda: proxy_reaches_shop(cluster), 20.0)
    return cluster


@pytest.mark.long
@seeds
def test_a_proxy_reaches_the_services_of_another_application_and_others_do_not(seed: int) -> None:
    cluster = cluster_with_proxy(seed)
    web = address(cluster, "shop", "web/1")
    assert reached(cluster, web, "traefik") == address(cluster, "front", "traefik/1")
    assert reached(cluster, address(cluster, "shop", "web/1", "shop"), "db") == address(cluster, "shop", "db/1", "shop")
    assert reached(cluster, address(cluster, "front", "traefik/1"), "db") == ""
    other = address(cluster, "apart", "other/1", "apart")
    assert other
    assert reached(cluster, other, "web") == ""
    assert cluster.wire is not None
    assert cluster.wire.reaches(other, web) == ""


def refusal(cluster: Cluster, host: Host, operation: str, arguments: dict[str, Any]) -> str:
    error = cluster.command(host, operation, arguments).error
    assert error is not None
    return repr(error)


@pytest.mark.long
@seeds
def test_a_dns_name_in_a_shared_network_follows_its_service_after_a_host_failure(seed: int) -> None:
    cluster = cluster_with_proxy(seed)
    proxy = host_of(cluster, "traefik/1")
    victims = {host_of(cluster, slot).name for slot in ("web/1", "web/2")} - {proxy.name}
    for host in cluster.hosts:
        if host.name in victims:
            cluster.kill(host)
    assert cluster.run_until(
        lambda: {"web/1", "web/2"} <= cluster.running().keys() and proxy_reaches_shop(cluster), 60.0
    )


def test_a_deploy_creates_a_missing_shared_network_and_reports_it() -> None:
    cluster = cluster_of(3, 1, has_private_networks=True)
    (planned,) = cluster.answer(cluster.hosts[0], "deploy", {"spec": to_json(SHOP), "dry_run": True})["notes"]
    assert "the shared network 'edge' would be created" in planned
    assert cluster.answer(cluster.hosts[0], "ps", {})["deployments"] == []
    (done,) = cluster.answer(cluster.hosts[0], "deploy", {"spec": to_json(SHOP)})["notes"]
    assert "was created" in done
    cluster.run(3.0)
    assert cluster.answer(cluster.hosts[1], "deploy", {"spec": to_json(FRONT)})["notes"] == []
    assert cluster.run_until(lambda: proxy_reaches_shop(cluster), 20.0)


@pytest.mark.long
def test_applications_that_created_a_network_during_a_partition_connect_after_it_heals() -> None:
    cluster = cluster_of(4, 1, has_private_networks=True)
    cluster.partition(cluster.hosts[:2], cluster.hosts[2:])
    cluster.run(10.0)
    for host, spec in ((cluster.hosts[0], SHOP), (cluster.hosts[2], FRONT)):
        (note,) = cluster.answer(host, "deploy", {"spec": to_json(spec)})["notes"]
        assert "was created" in note
    cluster.heal()
    assert cluster.run_until(lambda: proxy_reaches_shop(cluster), 120.0)


def edge_status(cluster: Cluster) -> dict[str, Any]:
    """Return the status of the shared network, as an operator sees it."""
    found: dict[str, Any] = cluster.answer(cluster.hosts[0], "status", {"app": "edge"})["network"]
    return found


@pytest.mark.long
@seeds
def test_addresses_in_a_shared_network_survive_agent_restarts_and_compaction(seed: int) -> None:
    cluster = cluster_with_proxy(seed, changes_per_epoch=20)
    slots = (("front", "traefik/1"), ("shop", "web/1"), ("shop", "web/2"))
    before, started = [address(cluster, *slot) for slot in slots], cluster.started()
    assert all(before)
    for host in cluster.hosts:
        cluster.restart(host)
        cluster.run(5.0)
    assert [address(cluster, *slot) for slot in slots] == before
    assert cluster.started() == started
    assert proxy_reaches_shop(cluster)


@pytest.mark.long
@seeds
def test_a_shared_network_can_be_removed_only_when_it_is_unused(seed: int) -> None:
    cluster = cluster_with_proxy(seed)
    assert len(edge_status(cluster)["containers"]) == 3
    assert "in use by 3 containers" in refusal(cluster, cluster.hosts[5], "remove", {"app": "edge"})
    for name in ("front", "shop"):
        cluster.answer(cluster.hosts[0], "remove", {"app": name})
    assert cluster.run_until(lambda: not edge_status(cluster)["containers"], 20.0)
    cluster.run(60.0)
    assert len(cluster.answer(cluster.hosts[0], "status", {"app": "edge"})["members"]) == 3
    cluster.answer(cluster.hosts[5], "remove", {"app": "edge"})


@pytest.mark.long
def test_a_network_and_an_application_cannot_share_a_name() -> None:
    cluster = cluster_with_proxy(1)
    taken = replace(ISOLATED, name="edge")
    assert "taken by a shared network" in refusal(cluster, cluster.hosts[1], "deploy", {"spec": to_json(taken)})
    network = replace(NETWORK, name="shop")
    assert "taken by an application" in refusal(cluster, cluster.hosts[1], "deploy", {"spec": to_json(network)})


@pytest.mark.long
def test_a_node_without_the_network_key_is_refused() -> None:
    cluster = cluster_with_proxy(1)
    members = {member["name"] for member in cluster.answer(cluster.hosts[0], "status", {"app": "edge"})["members"]}
    outsider = next(host for host in cluster.hosts if host.name not in members)
    insider = next(host for host in cluster.hosts if host.name in members)
    assert outsider.agent is not None
    assert insider.agent is not None
    (id,) = [id for id, deployment in insider.agent.deployments.items() if deployment.name == "edge"]
    refused = insider.agent.counters["strangers_refused"]
    query = OrphanQuery(id, (), (proof_of_instance("guessed", outsider.node, insider.node),))

    def ask(agent: Agent, now: float) -> list[Effect]:
        agent.here.outbox.send(insider.node, query)
        return agent.here.take_effects()

    cluster.act(outsider, ask)
    cluster.run(5.0)
    assert insider.agent.counters["strangers_refused"] == refused + 1
    assert id not in outsider.agent.deployments
