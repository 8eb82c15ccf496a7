"""Tests of DNS records: Compose and Swarm names, unhealthy replicas, and a container's own service name."""

from __future__ import annotations

import re

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gary.core.deployments.containers.container_names import container_name
from gary.core.deployments.containers.exit_records import TerminalStatus
from gary.core.deployments.documents.promises import PromiseState
from gary.core.deployments.networks.addresses import SharedEndpoint
from gary.core.deployments.networks.per_client_dns import OWN_NAME_ADDRESSES_MAX
from gary.model.reasons import COMPLETED, NONE, PAUSED, STARTED, UNHEALTHY, Reason
from gary.network.base import LABEL_LENGTH_MAX, default_host_name
from gary.spec import Service, fingerprint
from gary.spec.limits import NAME
from gary.spec.model import Alias, EndpointMode, Port
from tests.gary.core.deployments.hosts import Host, application
from tests.gary.epochs import write
from tests.gary.facts import A, promise, service


def running(*services: Service, slots: tuple[str, ...]) -> Host:
    (host,) = application([A], *services)
    host.keep(*slots)
    host.claim()
    return host


def own_names(host: Host, slot: str) -> dict[str, tuple[str, ...]]:
    (client,) = (client for client in host.network().clients if client.address == host.addresses()[slot])
    return dict(client.names)


def test_a_service_has_the_names_that_compose_and_swarm_give_it() -> None:
    host = running(service("web", replicas=2), slots=("web/1", "web/2"))
    network, addresses = host.network(), host.addresses()
    names = dict(network.names)
    assert names["shop_web"] == names["web.shop_default"] == names["web"] == (network.virtual[0].address,)
    assert names["shop-web-2"] == names["shop-web-2.shop_default"] == (addresses["web/2"],)
    assert names["tasks.shop_web"] == tuple(addresses.values())
    replicas = {addresses[f"web/{n}"]: f"shop-web-{n}.shop_default" for n in (1, 2)}
    assert dict(network.hosts) == replicas | {network.virtual[0].address: "shop_web.shop_default"}


def test_a_name_that_is_too_long_for_dns_is_left_out_and_the_reverse_name_still_resolves() -> None:
    name = "w" * LABEL_LENGTH_MAX
    network = running(service(name), slots=(f"{name}/1",)).network()
    assert max(len(label) for name, _ in network.names for label in name.split(".")) == LABEL_LENGTH_MAX
    container, virtual = network.hosts
    for address, canonical in (container, virtual):
        assert dict(network.names)[canonical] == (address,)


@pytest.mark.parametrize(
    ("state", "reason", "is_reached"),
    [
        (PromiseState.STARTING, NONE, True),
        (PromiseState.STARTING, STARTED, True),
        (PromiseState.FAILING, UNHEALTHY, True),
        (PromiseState.STARTING, Reason("waiting for db to be healthy"), False),
        (PromiseState.FAILING, PAUSED, False),
        (PromiseState.HEALTHY, COMPLETED, False),
        (PromiseState.WITHDRAWN, NONE, False),
    ],
)
def test_without_a_healthy_replica_names_lead_to_those_that_run_and_ingress_refuses(
    state: PromiseState, reason: Reason, is_reached: bool
) -> None:
    services = service("web", ingress=(Port(80, host=8080),)), service("peer", endpoint_mode=EndpointMode.DNSRR)
    host = running(*services, slots=("web/1", "peer/1"))
    write(host.copy, lambda draft: draft.promise(promise(A, "web/1", state=state, reason=reason)))
    write(host.copy, lambda draft: draft.promise(promise(A, "peer/1", state=state, reason=reason)))
    network = host.network()
    web, peer = ((host.addresses()[slot],) * is_reached for slot in ("web/1", "peer/1"))
    assert network.virtual[0].replicas == dict(network.names)["tasks.web"] == web
    assert dict(network.names)["peer"] == peer
    assert network.ingress[0].replicas == ()


def test_a_replica_that_failed_permanently_does_not_count_as_starting() -> None:
    web = service("web")
    host = running(web, slots=("web/1",))
    host.promise("web/1", PromiseState.FAILING)
    write(
        host.copy,
        lambda draft: draft.end(TerminalStatus(A, "web/1", 1, fingerprint(web), Reason("it ended with code 1"))),
    )
    assert host.network().virtual[0].replicas == ()


def test_a_container_gets_its_own_address_first_and_then_its_peers_healthy_or_not() -> None:
    services = service("web", replicas=3, aliases=(Alias("Site"), Alias("db"))), service("db", aliases=(Alias("site"),))
    host = running(*services, slots=("web/1", "web/2", "web/3", "db/1"))
    host.promise("web/1", PromiseState.STARTING)
    db, one, two, three = host.addresses().values()
    names = own_names(host, "web/3")
    assert names["web"] == names["shop_web"] == names["web.shop_default"] == names["tasks.web"] == (three, two, one)
    assert names["site"] == (three, two, one, db)
    assert "db" not in names, "a service name takes precedence over an alias"
    assert own_names(host, "web/1")["web"] == (one, two, three)
    assert dict(host.network().names)["tasks.web"] == (two, three)


def test_a_containers_own_name_lists_a_bounded_number_of_peers() -> None:
    slots = tuple(f"web/{index}" for index in range(1, OWN_NAME_ADDRESSES_MAX + 5))
    host = running(service("web", replicas=len(slots)), slots=slots)
    found = own_names(host, slots[-1])["web"]
    assert (found[0], len(found)) == (host.addresses()[slots[-1]], OWN_NAME_ADDRESSES_MAX)


names = st.from_regex(NAME, fullmatch=True)


@given(names, names)
def test_a_default_hostname_is_a_valid_label_and_the_containers_name_where_that_is_one(app: str, name: str) -> None:
    first, second = (container_name(app, f"{name}/{index}", A, "0123456789ab") for index in (1, 2))
    label = re.compile(r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?")
    assert label.fullmatch(default_host_name(first))
    assert default_host_name(first) != default_host_name(second)
    assert default_host_name(first) == first or not label.fullmatch(first)


def test_a_shared_endpoint_is_read_as_it_was_written() -> None:
    (host,) = application([A])
    endpoint = SharedEndpoint(A, "0123456789abcdef.web/1", "web", ("api",), application="shop", is_preview=True)
    write(host.copy, lambda draft: draft.connect(endpoint))
    assert host.state.guests == (endpoint,)
