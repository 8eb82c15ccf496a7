"""What the cluster socket of a reverse proxy lists, in a simulated cluster."""

from __future__ import annotations

from dataclasses import replace

import pytest

from gary.cli.networks.prometheus_targets import target_groups
from gary.core.io.effects import StopContainer
from gary.core.io.io_requests import RequestIo, ServeSockets
from gary.model.errors import CommandError
from gary.protocol import operations as ops
from gary.spec import Constraint, Mode, Network, Order, Port, Service, Spec, Update, to_json
from gary.spec.domains import domain_labels, domains_in
from simulations.checkers.base import Checker
from tests.simulations.support import cluster_of, deployed, settled, soak

pytestmark = pytest.mark.long

SHARED = (Network("proxy", external_name="proxy"),)
HASH = "admin:$apr1$a-password-hash"
LABELS = (("caddy_1", "shop.example.com"), ("other", "private"), ("traefik.users", HASH))


def on(host):
    return (Constraint("node.hostname", True, host),)


def edge(*others, networks=("proxy",), where="n0"):
    proxy = Service("traefik", "img", networks=networks, docker_socket="/var/run/docker.sock", constraints=on(where))
    return Spec("edge", (*others, proxy), networks=SHARED if "proxy" in networks else ())


def site(name="shop", **settings):
    settings = {"replicas": 2, "labels": LABELS, "expose": (Port(80),), "networks": ("proxy",), **settings}
    return Spec(name, (Service("web", "img", **settings),), networks=SHARED)


class Proxy(Checker):
    """Records each listing that the proxy's socket gets, and each stop of a container, with its time."""

    name = about = "proxy"
    watches = (RequestIo, StopContainer)

    def __init__(self, count=3):
        super().__init__()
        self.cluster = cluster_of(count, 1, has_private_networks=True)
        self.listings, self.stops = [], []
        self.cluster.watch(self)

    def performs(self, cluster, host, effect):
        if isinstance(effect, StopContainer):
            self.stops.append(cluster.clock.now)
        elif isinstance(effect.question, ServeSockets):
            self.listings += [(cluster.clock.now, each) for each in effect.question.listings.values() if each]

    def deploy(self, *specs):
        for spec in specs:
            settled(self.cluster, spec)
        self.cluster.run(8.0)

    def remarks(self, spec):
        *_, answer = self.cluster.operator(self.cluster.hosts[0]).command(ops.DEPLOY, {"spec": to_json(spec)})
        self.cluster.run(10.0)
        return " ".join(answer.get("notes", ())), " ".join(answer.get("warnings", ()))

    @property
    def listing(self):
        return self.listings[-1][1]

    def webs(self, listing=None):
        return [each for each in (listing or self.listing).containers if each.service == "web"]

    def shared_documents(self):
        held = (each for host in self.cluster.live() for each in host.agent.deployments.values())
        return [repr(each.document.facts) for each in held if each.state.is_network]


def test_the_socket_lists_the_healthy_containers_of_its_networks_with_only_their_routing_labels():
    proxy = Proxy()
    blog = site("blog", labels=(), service_labels=(("home.name", "Blog"), ("x", "y")), routing_labels=("home.",))
    hidden = Service("db", "img", labels=LABELS)
    proxy.deploy(site(), replace(blog, services=(hidden, *blog.services)), edge())
    _, first = proxy.listings[0]
    assert [(each.application, each.replica, each.ports, each.labels) for each in proxy.webs(first)] == [
        *(("blog", index, ("80/tcp",), ()) for index in "12"),
        *(("shop", index, ("80/tcp",), (LABELS[0], LABELS[2])) for index in "12"),
    ]
    assert [(each.application, each.service, each.labels) for each in proxy.listing.services] == [
        ("blog", "web", (("home.name", "Blog"),)),
        ("edge", "traefik", ()),
        ("shop", "web", ()),
    ]
    names = proxy.cluster.answer(proxy.cluster.hosts[0], "endpoints", {"app": "proxy"})["names"]
    addresses = {row["name"]: row["addresses"] for row in names}
    assert [dict(each.addresses)["proxy"] for each in proxy.webs()[2:]] == addresses["tasks.shop_web"]
    assert proxy.listing.services[2].addresses == (("proxy", *addresses["shop_web"]),)


def test_a_proxy_sees_the_services_of_its_own_application_in_its_networks_only():
    proxy = Proxy()
    web = replace(site().services[0], networks=("back", "front"), constraints=on("n1"))
    spec = edge(Service("db", "img", networks=("back",)), networks=("front",))
    proxy.deploy(replace(spec, services=(*spec.services, web)))
    assert [network[:2] for network in proxy.listing.networks] == [("edge_front", "front")]
    assert [(each.service, each.ports, [*dict(each.addresses)]) for each in proxy.listing.containers] == [
        ("traefik", (), ["edge_front"]),
        *[("web", ("80/tcp",), ["edge_front"])] * 2,
    ]


@pytest.mark.parametrize("is_shared", [True, False])
def test_a_sidecar_is_listed_with_its_own_labels_at_the_address_of_its_owner(is_shared):
    proxy = Proxy()
    vpn = Service("vpn", "img", networks=("proxy",), constraints=on("n1"))
    web = Service("web", "img", network_mode="none", network_of="vpn", labels=LABELS)
    if is_shared:
        proxy.deploy(edge())
        assert "stores the routing labels of web" in proxy.remarks(Spec("shop", (vpn, web), networks=SHARED))[0]
    else:
        proxy.deploy(replace(edge(), services=(*edge().services, vpn, web), networks=()))
    _, owner, sidecar = proxy.listing.containers
    assert (owner.labels, sidecar) == ((), owner._replace(service="web", labels=(LABELS[0], LABELS[2])))


def test_labels_reach_a_shared_network_only_once_it_has_a_proxy_and_each_deploy_says_so():
    proxy = Proxy()
    assert "no proxy in the shared network 'proxy'" in proxy.remarks(site())[1]
    assert proxy.shared_documents()
    assert HASH not in str(proxy.shared_documents())
    assert "traefik sees the routing labels of all containers" in proxy.remarks(edge())[0]
    assert all(HASH in document and "private" not in document for document in proxy.shared_documents())
    assert "every host of that network stores the routing labels of web" in proxy.remarks(site())[0]
    proxy.cluster.answer(proxy.cluster.hosts[0], "remove", {"app": "edge"})
    proxy.cluster.run(20.0)
    proxy.deploy(site("blog", labels=(("traefik.users", "a-later-hash"),)))
    assert "a-later-hash" not in str(proxy.shared_documents())
    assert [host.sockets for host in proxy.cluster.hosts] == [{}] * 3


@pytest.mark.parametrize("restarted", [(0,), soak((1,)), (0, 1, 2)], ids=str)
def test_no_listing_lacks_a_container_while_agents_restart(restarted):
    proxy = Proxy()
    proxy.deploy(site(mode=Mode.GLOBAL), edge())
    before, started = proxy.listing, proxy.cluster.started()
    del proxy.listings[:]
    for number in restarted:
        proxy.cluster.kill(proxy.cluster.hosts[number], with_host=False)
    for number in restarted:
        proxy.cluster.run(1.0)
        proxy.cluster.start(proxy.cluster.hosts[number])
    proxy.cluster.run(30.0)
    assert {listing for _, listing in proxy.listings} == {before}
    assert proxy.cluster.started() == started


def test_the_containers_of_a_dead_host_are_replaced_in_the_listing():
    proxy = Proxy()
    proxy.deploy(site(replicas=3), edge())
    lost = next(each.node for each in proxy.webs() if each.node != proxy.cluster.hosts[0].node)
    proxy.cluster.kill(proxy.cluster.host_of(lost))
    proxy.cluster.run(20.0)
    assert [each.node != lost for each in proxy.webs()] == [True] * 3


@pytest.mark.parametrize(("replicas", "order"), [(3, Order.STOP_FIRST), (1, Order.START_FIRST)])
def test_an_update_always_lists_a_replica_never_two_versions_of_the_labels_and_drains_for_long(replicas, order):
    proxy = Proxy()
    proxy.deploy(site(replicas=replicas, update=Update(order)), edge())
    del proxy.listings[:-1]
    proxy.deploy(site(replicas=replicas, update=Update(order), labels=(("traefik.rule", "new"),)))
    assert {len({each.labels for each in proxy.webs(listing)}) for _, listing in proxy.listings} == {1}
    assert [each.labels for each in proxy.webs()] == [(("traefik.rule", "new"),)] * replicas
    changed_s = next(at for at, listing in proxy.listings if listing != proxy.listings[0][1])
    assert proxy.stops[0] - changed_s > 4.5


def test_a_sticky_replica_runs_until_traefik_has_polled_and_applied_a_list_without_it():
    proxy = Proxy()
    sticky = (("traefik.http.services.shop.loadbalancer.sticky.cookie", "true"),)
    proxy.deploy(site(service_labels=sticky), edge())
    proxy.deploy(site(service_labels=sticky, replicas=1))
    proxy.cluster.run(20.0)
    unlisted_s = max(at for at, listing in proxy.listings if len(proxy.webs(listing)) == 2)
    unlisted_s = min(at for at, _ in proxy.listings if at > unlisted_s)
    assert proxy.stops[0] - unlisted_s > 15 + 2


def test_the_proxy_is_recreated_if_its_socket_was_lost():
    proxy = Proxy()
    proxy.deploy(edge())
    before = proxy.cluster.started()
    proxy.cluster.hosts[0].sockets.clear()
    proxy.cluster.run(20.0)
    after = proxy.cluster.started()
    assert (len(after), after.keys() & before.keys()) == (1, set())
    assert after.keys() <= set(proxy.listing.own)


def test_prometheus_gets_each_replica_at_its_published_port_or_else_its_shared_address():
    proxy = Proxy()
    proxy.deploy(site(networks=("default", "proxy"), ports=(Port(9090, host=19090),)))
    answer = proxy.cluster.answer(proxy.cluster.hosts[0], "endpoints", {"app": "shop"})

    def targets(ports=(), network=""):
        return [group["targets"][0] for group in target_groups("shop", answer["replicas"], ports, network)]

    names = proxy.cluster.answer(proxy.cluster.hosts[0], "endpoints", {"app": "proxy"})["names"]
    (shared,) = (row["addresses"] for row in names if row["name"] == "tasks.web")
    (own,) = (row["addresses"] for row in answer["names"] if row["name"] == "tasks.web")
    assert targets()[0::2] == [f"{address}:80" for address in shared]
    assert targets()[1::2] == [f"{row['address']}:19090" for row in answer["endpoints"]]
    assert (targets([9090], "default"), answer["unreported"]) == ([f"{address}:9090" for address in own], [])


def test_a_site_without_a_healthy_replica_keeps_its_domains_until_it_is_removed():
    names = {"shop.example.com", "*.example.com"}
    proxy, labels = Proxy(), tuple(sorted(domain_labels(sorted(names), None).items()))
    proxy.deploy(edge(), site(labels=labels, replicas=1, constraints=on("n2")))
    cluster = proxy.cluster

    def unavailable_after(operation=""):
        if operation:
            cluster.answer(cluster.hosts[0], operation, {"app": "shop"})
        cluster.run(40.0)
        assert bool(proxy.listing.exited) != bool(proxy.webs()) or operation == "remove"
        return domains_in(label for each in proxy.listing.exited for label in each.labels)

    first = len(proxy.listings)
    assert (unavailable_after(), unavailable_after("stop")) == (set(), names)
    with pytest.raises(CommandError, match="the application shop has it"):
        deployed(cluster, cluster.hosts[1], site("blog", labels=labels))
    assert unavailable_after("start") == set()
    cluster.kill(cluster.hosts[2])
    assert unavailable_after() == names
    cluster.start(cluster.hosts[2])
    assert (unavailable_after(), unavailable_after("stop")) == (set(), names)
    assert all(each.exited or proxy.webs(each) for _, each in proxy.listings[first:]), "no moment without a router"
    assert unavailable_after("remove") == set()


def test_a_domain_is_refused_while_another_application_has_it():
    proxy, labels = Proxy(), tuple(sorted(domain_labels(["shop.example.com"], None).items()))
    proxy.deploy(edge(), site(labels=labels))

    def deploy(spec):
        deployed(proxy.cluster, proxy.cluster.hosts[1], spec)
        proxy.cluster.run(20.0)

    with pytest.raises(CommandError, match="the application shop has it"):
        deploy(site("blog", labels=labels))
    deploy(site(labels=labels, replicas=1))
    deploy(site(labels=()))
    deploy(site("blog", labels=labels))
