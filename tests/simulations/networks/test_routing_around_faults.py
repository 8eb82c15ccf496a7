"""Tests that replicas on faulty or unreachable hosts get no traffic while a better replica exists."""

from __future__ import annotations

from dataclasses import replace

import pytest

from gary.core.agent import Agent
from gary.core.deployments.networks.host_networks import private_networks
from gary.core.deployments.networks.proxy_listing import ProxyNetwork, listing_of
from gary.model.host_faults import HostFault
from gary.spec import Network, Service, Spec
from tests.simulations.support import cluster_of


@pytest.mark.parametrize("is_shared", [False, True])
def test_only_the_replicas_on_the_best_hosts_get_traffic(is_shared: bool) -> None:
    cluster = cluster_of(3, 1, has_private_networks=True)
    host, network = cluster.hosts[0], Network("default")
    if is_shared:
        cluster.deploy(host, Spec("proxy", (), networks=(network,)))
        network = replace(network, external_name="proxy", key=cluster.answer(host, "network", {"app": "proxy"})["key"])
    cluster.deploy(host, Spec("shop", (Service("web", image="web", replicas=3),), networks=(network,)))
    cluster.run(20.0)
    assert isinstance(host.agent, Agent)
    (held,) = (each for each in host.agent.deployments.values() if each.state.is_network == is_shared)
    state, (a, b, c) = held.state, (each.agent.node for each in cluster.hosts if each.agent)
    nodes = {address: node for (node, _), address in state.network.allocation.addresses("default").items()}
    for faulty, unreachable, expected in (
        ((), (), {a, b, c}),
        ((a,), (), {b, c}),
        ((), (b,), {a, c}),
        ((a, c), (b,), {a, c}),
        ((a, b, c), (), {a, b, c}),
    ):
        faults = dict.fromkeys(faulty, (HostFault.STATE_UNWRITABLE,))
        view = replace(held.view(), faults=faults, unreachable={a: unreachable, b: (c,)})
        (applied,) = private_networks(state, view, held.id, [])
        names, listing = dict(applied.names), listing_of([ProxyNetwork("default", "default", state, view)], ())
        assert {nodes[address] for address in applied.virtual[0].replicas} == expected
        assert {nodes[address] for address in names["tasks.web"]} == expected
        assert {container.node for container in listing.containers} == expected
        assert all(names[f"web.{index}"] for index in (1, 2, 3))
