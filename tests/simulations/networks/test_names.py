"""Tests for DNS in running clusters: before services are healthy, and where applications share a network."""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import replace
from ipaddress import IPv4Address, IPv4Network
from typing import Any

import pytest

from gary.cli.networks.endpoints_output import dns_table
from gary.cli.networks.network_output import network_containers_table
from gary.core.io.effects import CreateContainer, Effect, StartContainer
from gary.core.io.io_requests import ApplyNetwork, RequestIo
from gary.network.base import default_host_name
from gary.runtime.base import ContainerState, StartRequest
from gary.runtime.memory import Behaviour
from gary.spec import Healthcheck, Network, Order, Service, Spec, Update, to_json
from gary.spec.model import Alias
from simulations.checkers.base import Checker
from simulations.cluster import Cluster
from simulations.driver import SHAPE_S
from simulations.host import Host
from tests.simulations.networks.test_network_operation import shown
from tests.simulations.support import cluster_of, deployed, is_whole, settled

PROXY = (Network("proxy", external_name="proxy"),)
CHECKED = Healthcheck(("CMD", "true"))


class Containers(Checker):
    """Resolves DNS names on behalf of containers.

    ``unnamed`` lists the containers that started before they could resolve their own service name.
    """

    name = about = "containers"
    watches = (RequestIo, CreateContainer, StartContainer)

    def __init__(self, cluster: Cluster) -> None:
        super().__init__()
        self.unnamed: list[str] = []
        self._cluster = cluster
        self._requests: dict[str, tuple[Host, StartRequest]] = {}
        self._served_at_s: dict[str, float] = {}
        """The time at which each address became usable. The simulation applies a network change ahead of that time."""
        cluster.watch(self)

    def performs(self, cluster: Cluster, host: Host, effect: Effect) -> None:
        if isinstance(effect, RequestIo):
            networks = effect.question.wanted.networks if isinstance(effect.question, ApplyNetwork) else ()
            for client in (client for network in networks for client in network.clients):
                self._served_at_s.setdefault(client.address, cluster.clock.now + SHAPE_S)
            return
        assert isinstance(effect, CreateContainer | StartContainer)
        request = effect.request
        self._requests[request.name] = host, request
        if isinstance(effect, StartContainer):
            own = {place.address for place in request.attachments}
            is_early = any(cluster.clock.now < self._served_at_s.get(address, math.inf) for address in own)
            if is_early or own.isdisjoint(self._resolved(host, request, request.service.name)[:1]):
                self.unnamed.append(request.name)

    def running(self, replica: str) -> list[tuple[Host, StartRequest]]:
        """Return the host and start request of each running container of ``replica``, such as ``shop-web-1``."""
        now, live = self._cluster.clock.now, self._cluster.live()
        names = (
            container.name
            for host in live
            for container in host.engine.present(now)
            if container.state is ContainerState.RUNNING
        )
        return [self._requests[name] for name in names if name.startswith(f"{replica}-")]

    def host_name(self, replica: str) -> str:
        ((_, request),) = self.running(replica)
        return request.service.hostname or default_host_name(request.name)

    def reached(self, replica: str, name: str) -> set[str]:
        """Return the containers that answer at the addresses to which ``name`` resolves for ``replica``."""
        ((host, request),) = self.running(replica)
        assert host.private_network is not None
        endpoints = {
            host.private_network.reaches(place.address, target)
            for target in self._resolved(host, request, name)
            for place in request.attachments
            if IPv4Address(target) in IPv4Network(place.addresses)
        }
        others = (other for _, other in self._requests.values())
        return {
            peer.name.rsplit("-", 2)[0] for peer in others if endpoints & {place.address for place in peer.attachments}
        }

    def _resolved(self, host: Host, request: StartRequest, name: str) -> Sequence[str]:
        assert host.private_network is not None
        return host.private_network.names(request.attachments[0].address, name)


def networked(hosts: int = 3) -> tuple[Cluster, Containers]:
    """Return a cluster with private networks, where containers of the image ``slow`` become healthy after 20 s."""
    cluster = cluster_of(hosts, 1, has_private_networks=True)
    for host in cluster.hosts:
        host.engine.behave("slow", Behaviour(healthy_after_s=20.0))
    return cluster, Containers(cluster)


def service(name: str, *networks: str, **fields: Any) -> Service:
    return Service(name, networks=networks, **{"image": "img", **fields})


def shared(name: str, *services: Service) -> Spec:
    return Spec(name, services, networks=PROXY)


BLOG = shared("blog", service("db", "proxy", aliases=(Alias("store"),)), service("web", "proxy"))
DB_NAMES = ("db", "store", "tasks.db", "db.1")


@pytest.mark.long
@pytest.mark.parametrize("networks", [("wiki",), ("proxy",), ("proxy", "wiki")])
def test_an_applications_own_service_takes_precedence_even_without_replicas(networks: tuple[str, ...]) -> None:
    cluster, containers = networked()
    settled(cluster, BLOG)
    db = service("db", *networks, aliases=(Alias("store"),))
    settled(cluster, shared("docs", db, service("app", "proxy", "wiki")))
    for name in DB_NAMES:
        assert containers.reached("docs-app-1", name) == {"docs-db-1"}, name
        assert containers.reached("blog-web-1", name) == {"blog-db-1"}, name
    ((_, request),) = containers.running("docs-app-1")
    assert [place.reserved_names for place in request.attachments] == [("app", "db", "store"), ()]
    assert containers.reached("docs-app-1", "blog_db") == {"blog-db-1"}
    assert containers.reached("docs-app-1", "web") == {"blog-web-1"}
    cluster.answer(cluster.hosts[0], "scale", {"app": "docs", "services": {"db": 0}})
    cluster.run(5.0)
    assert [containers.reached("docs-app-1", name) for name in DB_NAMES] == [set()] * len(DB_NAMES)


@pytest.mark.long
def test_a_service_can_leave_its_name_out_of_a_network() -> None:
    cluster, containers = networked()
    settled(cluster, BLOG)
    db = service("db", "proxy", "wiki", unnamed_in=("proxy", "wiki"), aliases=(Alias("docs-store"),))
    settled(cluster, shared("docs", db, service("app", "wiki")))
    settled(cluster, shared("edge", service("gate", "proxy")))
    assert [containers.reached("edge-gate-1", name) for name in ("db", "docs_db")] == [{"blog-db-1"}, {"docs-db-1"}]
    assert [containers.reached("docs-app-1", name) for name in ("db", "docs-store")] == [set(), {"docs-db-1"}]


@pytest.mark.long
def test_a_service_name_does_not_resolve_to_another_application_from_outside_the_services_networks() -> None:
    cluster, containers = networked()
    settled(cluster, BLOG)
    docs = shared("docs", service("db", "wiki", aliases=(Alias("store"),)), service("app", "proxy"))
    warnings = deployed(cluster, cluster.hosts[1], docs)["warnings"]
    assert len(warnings) == 2
    assert all("does not resolve for app" in warning and "use blog_db" in warning for warning in warnings)
    cluster.run(5.0)
    assert [containers.reached("docs-app-1", name) for name in DB_NAMES] == [set()] * len(DB_NAMES)


@pytest.mark.long
def test_services_with_the_same_name_in_a_shared_network_are_distinguished_in_dns_and_output() -> None:
    cluster, containers = networked()
    settled(cluster, shared("front", service("traefik", "proxy")))
    settled(cluster, BLOG)
    shop = shared("shop", service("web", "proxy"))
    for answer in (
        cluster.answer(cluster.hosts[1], "deploy", {"spec": to_json(shop), "dry_run": True}),
        deployed(cluster, cluster.hosts[1], shop),
    ):
        (warning,) = answer["warnings"]
        assert "the name 'web' in the shared network 'proxy'" in warning
        assert "use shop_web or blog_web instead" in warning
    cluster.run(5.0)
    assert containers.reached("front-traefik-1", "web") == {"shop-web-1", "blog-web-1"}
    for app in ("shop", "blog"):
        names = (f"{app}_web", f"tasks.{app}_web", f"{app}-web-1", containers.host_name(f"{app}-web-1"))
        for name in (*names, f"{app}-web-1.proxy"):
            assert containers.reached("front-traefik-1", name) == {f"{app}-web-1"}, name
    status = cluster.answer(cluster.hosts[0], "status", {"app": "proxy"})
    listed = sorted(row[:2] for row in shown(network_containers_table(status["network"]))[2:])
    assert listed == [["blog", "db"], ["blog", "web"], ["front", "traefik"], ["shop", "web"]]
    endpoints = cluster.answer(cluster.hosts[0], "endpoints", {"app": "proxy"})
    owners = {row["name"]: row["applications"] for row in endpoints["names"]}
    assert (owners["web"], owners["shop_web"]) == (["blog", "shop"], ["shop"])
    assert ["shop_web", "shop"] in [row[:2] for row in shown(dns_table(endpoints))]
    assert deployed(cluster, cluster.hosts[1], shared("front", service("traefik", "proxy")))["warnings"] == []


@pytest.mark.long
@pytest.mark.parametrize("networks", [("own", "proxy"), ("proxy",)])
def test_peers_reach_each_other_before_they_are_healthy_and_other_applications_do_not(
    networks: tuple[str, ...],
) -> None:
    cluster, containers = networked()
    settled(cluster, shared("front", service("traefik", "proxy")))
    peers = (service(name, *networks, image="slow", healthcheck=CHECKED) for name in ("left", "right"))
    deployed(cluster, cluster.hosts[0], shared("quorum", *peers))
    cluster.run(5.0)
    for name in ("right", "quorum_right", "tasks.right", "right.1"):
        assert containers.reached("quorum-left-1", name) == {"quorum-right-1"}, name
    for name in ("right", "quorum_right", "tasks.right"):
        assert containers.reached("front-traefik-1", name) == set(), name
    assert cluster.run_until(lambda: containers.reached("front-traefik-1", "right") == {"quorum-right-1"}, 30.0)


@pytest.mark.long
def test_a_container_resolves_its_own_name_from_its_start_even_during_a_start_first_update() -> None:
    cluster, containers = networked()
    web = service("web", "own", "proxy", replicas=3, healthcheck=CHECKED, update=Update(Order.START_FIRST))
    settled(cluster, shared("shop", web, service("db")))
    deployed(cluster, cluster.hosts[0], shared("shop", replace(web, image="slow"), service("db", "own")))
    assert cluster.run_until(lambda: any(len(containers.running(f"shop-web-{n}")) == 2 for n in (1, 2, 3)), 15.0)
    cluster.run(3.0)
    for index in (1, 2, 3):
        for _, request in containers.running(f"shop-web-{index}"):
            assert containers.reached("shop-db-1", default_host_name(request.name)) == {f"shop-web-{index}"}
    assert cluster.run_until(lambda: is_whole(cluster, cluster.hosts[0]), 90.0, 1.0)
    assert containers.unnamed == []


def test_hostnames_resolve_from_every_host_with_templates_and_domains() -> None:
    cluster, containers = networked()
    services = (
        service("plain_worker", domainname="Grid.example"),
        service("filled", hostname="{{.Node.Hostname}}-{{.Task.Slot}}", domainname="grid.example"),
        service("fixed", hostname="boss", aliases=(Alias("boss"),), domainname="grid.example"),
    )
    settled(cluster, Spec("grid", services))
    replicas = [f"grid-{entry.name}-1" for entry in services]
    assert len({containers.running(replica)[0][0].name for replica in replicas}) > 1
    for client in replicas:
        for replica in replicas:
            for name in (containers.host_name(replica), f"{containers.host_name(replica)}.grid.example"):
                assert containers.reached(client, name) == {replica}, name
