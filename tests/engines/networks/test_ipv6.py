"""Tests of hosts that have only IPv6 addresses, and of the IP version that an agent chooses without ``bind``."""

from __future__ import annotations

from collections.abc import Iterator
from ipaddress import IPv4Address

import pytest

from gary.config import DEFAULT_PORT
from gary.model.ipv6_addresses import PREFIX, ipv6_address
from tests.engines.agents import AgentError
from tests.engines.applications import SLEEP
from tests.engines.engines import IMAGE
from tests.engines.hosts import Cluster, Host, cluster
from tests.engines.images.support import fresh_image
from tests.engines.namespaces import GATEWAY
from tests.engines.networked import DEPLOY_TIMEOUT_S, PORT, Inside, answering, anywhere, reaches, response_to, service
from tests.engines.requirement import require_btrfs, require_engines

pytestmark = pytest.mark.engine


def ipv6(host: Host) -> str:
    return f"fd77::{host.number}"


def ip(host: Host, *lines: str) -> None:
    host.machine.run(["ip", "-batch", "-"], stdin="".join(f"{line}\n" for line in lines))


def remove_ipv4(host: Host) -> None:
    ip(host, f"address delete {host.ip}/24 dev eth0")


def add_ipv4(host: Host) -> None:
    ip(host, f"address add {host.ip}/24 dev eth0", f"route add default via {GATEWAY}")


def advertised(host: Host) -> str:
    (own,) = (node for node in host.agent.ask("/v1/nodes")["nodes"] if node["name"] == host.name)
    return str(own["address"])


def fetched(client: Host, host: Host, port: int) -> str:
    return client.machine.run(["sh", "-c", f"timeout 2 busybox nc {ipv6(host)} {port} </dev/null || true"]).strip()


@pytest.fixture
def pair() -> Iterator[Cluster]:
    """Two hosts with both IP versions, whose agents have no address in their settings."""
    require_engines()
    with cluster(2) as hosts:
        for host in hosts.hosts:
            host.agent.has_default_bind = True
            ip(host, f"address add {ipv6(host)}/64 dev eth0 nodad", "route add default via fd77::fe")
        yield hosts


def test_hosts_with_only_ipv6_run_an_application_without_settings(pair: Cluster) -> None:
    for host in pair.hosts:
        remove_ipv4(host)
    first, second = pair.start_agents(2)
    assert advertised(first) == f"[{ipv6(first)}]:{DEFAULT_PORT}"
    fresh_image(1000).give_to(first, "only-here")
    ports = [{"target": PORT, "published": 8080, "mode": "ingress"}, f"8081:{PORT}"]
    web = service(second, *answering("cat /word"), image="only-here")
    services = {
        "client": service(first, *SLEEP),
        "web": web | {"ports": ports, "configs": [{"source": "word", "target": "/word"}]},
    }
    pair.deploy(first, {"name": "shop", "services": services, "configs": {"word": {"content": "hello"}}})
    client = Inside(first, "client/1")
    reaches(pair, client, "web", "hello")
    assert (fetched(second, first, 8080), fetched(first, second, 8081)) == ("hello", "hello")
    assert first.agent.run("exec", "shop/web", "cat", "/word").output == "hello"
    assert f"[{ipv6(second)}]:8081" in first.agent.run("endpoints", "shop").output
    (virtual,) = client.looked_up("web")
    assert "shop_web.shop_default" in client.run("nslookup", "-type=ptr", IPv4Address(virtual).reverse_pointer)

    add_ipv4(first)
    first.agent.stop()
    first.agent.start()
    assert advertised(first) == f"[{ipv6(first)}]:{DEFAULT_PORT}", "a new IPv4 route changes nothing"


@pytest.mark.soak
def test_enable_ipv6_gives_a_way_out_that_is_repaired_and_no_way_in(pair: Cluster) -> None:
    host, outside = pair.hosts
    host.engine.settings = {"ip6tables": True, "experimental": True}
    host.engine.restart()
    remove_ipv4(host)
    host.agent.start()
    outside.docker("run", "--detach", "--network=host", IMAGE, *answering("echo outside"))
    ports = [{"target": PORT, "published": 8080, "mode": "ingress"}]
    services = {
        "web": anywhere(*answering("echo hello")) | {"ports": ports},
        "side": anywhere(*SLEEP) | {"pid": "service:web"},
    }
    web, side = Inside(host, "web/1"), Inside(host, "side/1")

    def deploy(*, has_ipv6: bool) -> None:
        pair.deploy(host, {"name": "shop", "services": services, "networks": {"default": {"enable_ipv6": has_ipv6}}})

    deploy(has_ipv6=False)
    assert web.asked(ipv6(outside)) == ""
    deploy(has_ipv6=True)
    reaches(pair, side, ipv6(outside), "outside")
    assert fetched(outside, host, 8080) == "hello"

    host.machine.run(["sh", "-ec", "nft flush ruleset; sysctl net.ipv6.conf.all.forwarding=0"])
    reaches(pair, side, ipv6(outside), "outside")

    host.machine.run(["ip6tables", "-I", "FORWARD", "-j", "ACCEPT"])  # Docker before 28 would not keep others out.
    host.machine.run(["ip6tables", "-t", "raw", "-F"])
    ip(outside, f"route add {PREFIX} via {ipv6(host)}")
    assert (
        response_to(host, ipv6_address(web.address), PORT),
        response_to(outside, ipv6_address(web.address), PORT),
    ) == ("hello", "")

    side.run("touch", "/kept")
    host.agent.gary("restart", "shop/web")
    pair.eventually(lambda: side.run("sh", "-c", "ls /kept; pidof nc") == "/kept\n1\n", DEPLOY_TIMEOUT_S, "it rejoins")
    deploy(has_ipv6=False)
    pair.eventually(lambda: web.asked(ipv6(outside)) == "", DEPLOY_TIMEOUT_S, "IPv6 is off")


@pytest.mark.soak
def test_data_is_moved_and_replicated_over_ipv6(pair: Cluster) -> None:
    require_btrfs()
    for host in pair.hosts:
        remove_ipv4(host)
    first, _ = pair.start_agents(2)
    replicated = {"x-gary": {"replicate": {"every": "5s"}, "partition": "heal"}}
    for name, more in (("plain", {}), ("copied", replicated)):
        db = anywhere(*SLEEP) | {"volumes": ["data:/data"]} | more
        pair.deploy(first, {"name": name, "services": {name: db}, "volumes": {"data": {}}})
        slot = f"{name}/1"
        target, home = sorted(pair.hosts, key=lambda host: slot in pair.running([host])[host.name])
        Inside(home, slot).run("sh", "-c", "echo row > /data/table")
        first.agent.gary("move", f"{name}/{name}", "--to", target.name)
        assert Inside(target, slot).run("cat", "/data/table") == "row\n"


@pytest.mark.soak
def test_a_host_with_both_versions_joins_ipv6_hosts_by_advertising_its_ipv6_address(pair: Cluster) -> None:
    both, only = pair.hosts
    remove_ipv4(only)
    for host in pair.hosts:
        host.agent.start()
    assert "set advertise to an IPv6 address" in both.agent.run("join", "--token", only.agent.invite()).talk
    both.agent.stop()
    both.agent.start(arguments=["--advertise", f"[{ipv6(both)}]:{DEFAULT_PORT}"])
    both.agent.gary("join", "--token", only.agent.invite())
    pair.eventually(lambda: pair.sees(only, pair.hosts), DEPLOY_TIMEOUT_S, "the nodes see each other")


@pytest.mark.soak
def test_a_node_with_both_versions_uses_ipv4_and_waits_for_it_after_a_boot(pair: Cluster) -> None:
    (host,) = pair.start_agents(1)
    assert advertised(host) == f"{host.ip}:{DEFAULT_PORT}"
    assert host.machine.run(["ss", "-6Hltn"]) == ""
    host.agent.stop()
    remove_ipv4(host)
    with pytest.raises(AgentError, match="no IPv4 default route"):
        host.agent.start()
