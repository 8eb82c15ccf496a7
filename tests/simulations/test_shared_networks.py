"""One proxy serves several applications: they share a network, whatever becomes of hosts and agents."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from gary.core.agent import Agent
from gary.core.deployments.addresses import shared_slot
from gary.core.deployments.membership_proofs import proof_of_instance
from gary.core.effects import Effect
from gary.core.messages import OrphanQuery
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
APART = application("apart", "other", (DEFAULT_NETWORK,))


def address(cluster: Cluster, application: str, slot: str, network: str = "edge") -> str:
    """Where the running container on that slot is, by the document of its own host; empty: nowhere."""
    for host in cluster.live():
        assert host.agent is not None
        held = {deployment.name: deployment for deployment in host.agent.deployments.values()}
        if application not in held or network not in held:
            continue
        if slot in [promise.slot for promise in held[application].state.promises_of(host.node)]:
            known = slot if network == application else shared_slot(held[application].id, slot)
            return held[network].state.allocation.addresses(DEFAULT_NETWORK).get((host.node, known), "")
    return ""


def reached(cluster: Cluster, source: str, name: str) -> str:
    """The address of the container that answers when the one at ``source`` connects to ``name``; empty: none."""
    assert cluster.wire is not None
    asking = next((host for host in cluster.wire.hosts.values() if source and host.network_of(source)), None)
    targets = asking.names(source, name) if asking else ()
    return next((end for target in targets if (end := cluster.wire.reaches(source, target))), "")


def serves(cluster: Cluster) -> bool:
    """The proxy reaches a container of the shop."""
    found = reached(cluster, address(cluster, "front", "traefik/1"), "web")
    return found != "" and found in (address(cluster, "shop", "web/1"), address(cluster, "shop", "web/2"))


def host_of(cluster: Cluster, slot: str) -> Host:
    (name,) = cluster.running()[slot]
    return next(host for host in cluster.hosts if host.name == name)


def served(seed: int, **options: Any) -> Cluster:
    cluster = cluster_of(8, seed, has_private_networks=True, **options)
    for place, spec in enumerate((NETWORK, FRONT, SHOP, APART)):
        reply = cluster.deploy(cluster.hosts[place * 2], spec)
        assert reply.error is None, reply.error
        cluster.run(1.5)  # Until all have heard who holds it.
    assert cluster.run_until(lambda: serves(cluster), 20.0)
    return cluster


@seeds
def test_a_proxy_reaches_the_services_of_another_application_and_others_do_not(seed: int) -> None:
    cluster = served(seed)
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


@seeds
def test_a_name_in_a_shared_network_follows_its_service_when_the_host_dies(seed: int) -> None:
    cluster = served(seed)
    proxy = host_of(cluster, "traefik/1")
    victims = {host_of(cluster, slot).name for slot in ("web/1", "web/2")} - {proxy.name}
    for host in cluster.hosts:
        if host.name in victims:
            cluster.kill(host)
    assert cluster.run_until(lambda: {"web/1", "web/2"} <= cluster.running().keys() and serves(cluster), 60.0)


def test_a_deploy_makes_the_shared_network_that_is_missing_and_says_so() -> None:
    cluster = cluster_of(3, 1, has_private_networks=True)
    (planned,) = cluster.answer(cluster.hosts[0], "deploy", {"spec": to_json(SHOP), "dry_run": True})["notes"]
    assert "the shared network 'edge' would be created" in planned
    assert cluster.answer(cluster.hosts[0], "ps", {})["deployments"] == []
    (done,) = cluster.answer(cluster.hosts[0], "deploy", {"spec": to_json(SHOP)})["notes"]
    assert "was created" in done
    cluster.run(3.0)
    assert cluster.answer(cluster.hosts[1], "deploy", {"spec": to_json(FRONT)})["notes"] == []
    assert cluster.run_until(lambda: serves(cluster), 20.0)


def test_two_applications_that_made_their_network_apart_reach_each_other_when_they_meet() -> None:
    cluster = cluster_of(4, 1, has_private_networks=True)
    cluster.partition(cluster.hosts[:2], cluster.hosts[2:])
    cluster.run(10.0)
    for host, spec in ((cluster.hosts[0], SHOP), (cluster.hosts[2], FRONT)):
        (note,) = cluster.answer(host, "deploy", {"spec": to_json(spec)})["notes"]
        assert "was created" in note
    cluster.heal()
    assert cluster.run_until(lambda: serves(cluster), 120.0)


def edge_of(cluster: Cluster) -> dict[str, Any]:
    """What operators see of the network."""
    found: dict[str, Any] = cluster.answer(cluster.hosts[0], "status", {"app": "edge"})["network"]
    return found


@seeds
def test_places_in_a_shared_network_stay_while_agents_restart_and_the_document_goes_through_epochs(seed: int) -> None:
    cluster = served(seed, changes_per_epoch=20)
    slots = (("front", "traefik/1"), ("shop", "web/1"), ("shop", "web/2"))
    before, started = [address(cluster, *slot) for slot in slots], cluster.started()
    assert all(before)
    for host in cluster.hosts:
        cluster.restart(host)
        cluster.run(5.0)
    assert [address(cluster, *slot) for slot in slots] == before
    assert cluster.started() == started
    assert serves(cluster)


@seeds
def test_a_shared_network_stays_while_it_is_used_and_can_be_removed_then(seed: int) -> None:
    cluster = served(seed)
    assert len(edge_of(cluster)["containers"]) == 3
    assert "in use by 3 containers" in refusal(cluster, cluster.hosts[5], "remove", {"app": "edge"})
    for name in ("front", "shop"):
        cluster.answer(cluster.hosts[0], "remove", {"app": name})
    assert cluster.run_until(lambda: not edge_of(cluster)["containers"], 20.0)
    cluster.run(60.0)
    assert len(cluster.answer(cluster.hosts[0], "status", {"app": "edge"})["members"]) == 3
    cluster.answer(cluster.hosts[5], "remove", {"app": "edge"})


def test_a_network_and_an_application_cannot_have_one_name() -> None:
    cluster = served(1)
    taken = replace(APART, name="edge")
    assert "taken by a shared network" in refusal(cluster, cluster.hosts[1], "deploy", {"spec": to_json(taken)})
    network = replace(NETWORK, name="shop")
    assert "taken by an application" in refusal(cluster, cluster.hosts[1], "deploy", {"spec": to_json(network)})


def test_who_does_not_know_the_key_of_a_network_does_not_get_in() -> None:
    cluster = served(1)
    members = {member["name"] for member in cluster.answer(cluster.hosts[0], "status", {"app": "edge"})["members"]}
    asking = next(host for host in cluster.hosts if host.name not in members)
    asked = next(host for host in cluster.hosts if host.name in members)
    assert asking.agent is not None
    assert asked.agent is not None
    (id,) = [id for id, deployment in asked.agent.deployments.items() if deployment.name == "edge"]
    refused = asked.agent.counters["strangers_refused"]
    query = OrphanQuery(id, (), (proof_of_instance("guessed", asking.node, asked.node),))

    def ask(agent: Agent, now: float) -> list[Effect]:
        agent.here.outbox.send(asked.node, query)
        return agent.here.take_effects()

    cluster.act(asking, ask)
    cluster.run(5.0)
    assert asked.agent.counters["strangers_refused"] == refused + 1
    assert id not in asking.agent.deployments
