"""Networks that run out of subnets or of virtual addresses, in a simulated cluster."""

from __future__ import annotations

import pytest

from gary.spec import DEFAULT_NETWORK, Constraint, Mode, Network, Order, Port, Service, Spec, Update
from tests.simulations.networks.test_proxies import SHARED, on, site
from tests.simulations.support import app, cluster_of, growth, is_whole

pytestmark = pytest.mark.long

SMALL = (Network(DEFAULT_NETWORK, subnet="10.99.0.0/25"),)
"""It has six subnets and 15 virtual addresses."""
PROXY = Spec("proxy", (), networks=SMALL)
START_FIRST = Update(order=Order.START_FIRST)


def deploy(cluster, *specs):
    for spec in specs:
        assert cluster.deploy(cluster.hosts[0], spec).error is None
        cluster.run(8.0)
    return cluster


def cluster_with(*specs):
    return deploy(cluster_of(8, 1, has_private_networks=True), *specs)


def causes(cluster, name, code):
    status = cluster.answer(cluster.hosts[0], "status", {"app": name})
    return [each["cause"] for each in (*status["problems"], *status["other_problems"]) if each["code"] == code]


def not_on(*hosts):
    return tuple(Constraint("node.hostname", False, f"n{index}") for index in hosts)


def small(*others, replicas=1, **settings):
    return Spec("shop", (*others, *app(replicas, **settings).services), 7, networks=SMALL)


FILLER = site("filler", mode=Mode.GLOBAL, constraints=not_on(6, 7))


def crowded(replicas, **settings):
    """Six hosts have a subnet, and one of them also has ``replicas``."""
    agent = Service("agent", "img", mode=Mode.GLOBAL, constraints=not_on(6, 7))
    return small(agent, replicas=replicas, constraints=on("n0"), **settings)


@pytest.mark.parametrize(
    "specs",
    [
        pytest.param([small(mode=Mode.GLOBAL)], id="seventh host"),
        pytest.param([small(ingress=(Port(80, host=80),))], id="seventh entry", marks=pytest.mark.soak),
        pytest.param([crowded(1), crowded(14)], id="second subnet"),
        pytest.param(
            [crowded(13, update=START_FIRST, image=each) for each in "ab"], id="update", marks=pytest.mark.soak
        ),
        pytest.param([PROXY, FILLER, site(replicas=1, constraints=not_on(*range(6)))], id="shared"),
    ],
)
def test_an_application_that_needs_a_subnet_of_a_full_network_has_a_problem_and_comes_to_rest(specs):
    cluster = cluster_with(*specs)
    assert "no subnet is left in the network" in causes(cluster, "shop", "network_full")[0]
    cluster.run(40.0)
    assert growth(cluster, 40.0) == []


@pytest.mark.soak
def test_a_replica_moves_to_a_host_with_a_subnet_in_its_full_shared_network():
    cluster = cluster_with(PROXY, FILLER, site(replicas=8))
    assert is_whole(cluster, cluster.hosts[0])


def test_the_virtual_addresses_of_a_removed_application_serve_a_service_that_had_none():
    services = tuple(Service(name, "img", networks=("proxy",), constraints=on("n0")) for name in "abcdefghijklmno")
    cluster = cluster_with(PROXY, Spec("old", services, networks=SHARED), site(constraints=on("n0")))
    assert causes(cluster, "proxy", "no_virtual_address") == ["the network proxy has none left"]
    cluster.answer(cluster.hosts[0], "remove", {"app": "old"})
    cluster.run(10.0)
    assert causes(cluster, "proxy", "no_virtual_address") == []
    (network,) = cluster.hosts[0].private_network.applied.networks
    (virtual,) = network.virtual
    assert (dict(network.names)["shop_web"], len(virtual.replicas)) == ((virtual.address,), 2)
