"""Queries for a service's ``dns`` servers leave from its container, under Docker Compose and under Gary."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.engines.hosts import Cluster, Host, in_parallel
from tests.engines.namespaces import run
from tests.engines.networked import DEPLOY_TIMEOUT_S, answering, service
from tests.engines.outside import dns_server
from tests.engines.parity import Compose, Container, Gary

pytestmark = [pytest.mark.engine, pytest.mark.soak]

RESOLVER, FROM_TUNNEL, FROM_HOST = "198.51.100.1", "192.0.2.1", "192.0.2.2"
IDLE = "sleep", "100000"


def application(host: Host) -> dict[str, Any]:
    services = {
        "db": service(host, *answering("echo db")) | {"dns": "127.0.0.1"},
        "vpn": service(host, *IDLE) | {"dns": RESOLVER},
        "app": service(host, *IDLE) | {"network_mode": "service:vpn"},
    }
    return {"name": "media", "services": services, "networks": {}}


def ip(namespace: Path, *lines: str) -> None:
    run(["nsenter", f"--net={namespace}", "ip", "-batch", "-"], stdin="\n".join([*lines, ""]))


@contextlib.contextmanager
def tunnel(host: Host, container: Path) -> Iterator[list[str]]:
    """Give the container its own link to ``RESOLVER``, and yield the names that arrive there. Then block that route."""
    with contextlib.ExitStack() as stack:
        host.machine.run(["ip", "netns", "add", "provider"])
        stack.callback(host.machine.run, ["ip", "netns", "delete", "provider"])
        provider = host.machine.outside(Path("/run/netns/provider"))
        ip(container, f"link add tun0 type veth peer name tun0 netns {provider}")
        stack.callback(ip, container, "link delete tun0", f"route add unreachable {RESOLVER}")
        ip(container, "address add 198.51.100.2/24 dev tun0", "link set tun0 up")
        ip(provider, f"address add {RESOLVER}/24 dev tun0", "link set tun0 up")
        yield stack.enter_context(dns_server(provider, RESOLVER, FROM_TUNNEL))


@contextlib.contextmanager
def leaks(host: Host) -> Iterator[list[str]]:
    """Yield the names that the host is asked for, as its own resolver or at the address of ``RESOLVER``."""
    with contextlib.ExitStack() as stack:
        ip(host.machine.network, f"address add {RESOLVER}/32 dev lo")
        stack.callback(ip, host.machine.network, f"address delete {RESOLVER}/32 dev lo")
        yield stack.enter_context(dns_server(host.machine.network, "0.0.0.0", FROM_HOST))


def lookups(container: Container) -> list[list[str] | str]:
    return [container.lookup("www.example"), container.lookup_over_tcp("www.example")]


def assert_lookups_stay_in_tunnel(container: Container) -> None:
    with leaks(container.host) as leaked, tunnel(container.host, container.network) as asked:
        assert lookups(container) == [[FROM_TUNNEL]] * 2
        assert container.call("db") == "db"
        assert (set(asked), leaked) == ({"www.example."}, [])


def test_lookups_stay_in_the_tunnel_of_a_sidecar_as_under_docker_compose(hosts: Cluster) -> None:
    (host,) = hosts.start_agents(1)
    both = _, gary = Compose(hosts.hosts[1]), Gary(hosts, [host])
    in_parallel(lambda each: each.up(application(host)), both)
    (db,), (vpn,) = gary.containers("media", "db"), gary.containers("media", "vpn")
    hosts.eventually(lambda: vpn.call("db"), DEPLOY_TIMEOUT_S, "db is up")
    for each in both:
        assert_lookups_stay_in_tunnel(*each.containers("media", "app"))
    with leaks(host) as leaked:
        assert lookups(vpn) == ["SERVFAIL"] * 2, "the tunnel is down"
        assert (vpn.call("db"), leaked) == ("db", [])
        assert lookups(db) == [[FROM_HOST]] * 2

    host.agent.kill()
    (id,) = (each.id for each in host.running() if each.slot == "vpn/1")
    host.engine.ask("POST", f"/containers/{id}/restart")
    pid = host.engine.ask("GET", f"/containers/{id}/json")["State"]["Pid"]
    assert_lookups_stay_in_tunnel(Container(host, pid, vpn.addresses))


def test_the_host_queries_an_ipv6_server_unless_the_container_could_have_a_tunnel(hosts):
    (host,), server = hosts.start_agents(1), "fd77:53::1"
    gary, file = Gary(hosts, [host]), application(host)
    file["services"]["db"]["dns"] = file["services"]["vpn"]["dns"] = server
    file["services"]["app"]["cap_add"] = ["NET_ADMIN"]
    gary.up(file)
    with contextlib.ExitStack() as stack:
        ip(host.machine.network, f"address add {server}/128 dev lo nodad")
        stack.callback(ip, host.machine.network, f"address delete {server}/128 dev lo")
        stack.enter_context(dns_server(host.machine.network, server, FROM_HOST))
        assert lookups(*gary.containers("media", "db")) == [[FROM_HOST]] * 2
        assert lookups(*gary.containers("media", "vpn")) == ["SERVFAIL"] * 2
