"""Tests full agents on real engines: what ``gary doctor`` reports about the network, and cleanup after a removal."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.engines.applications import SLEEP
from tests.engines.hosts import Cluster, Host, cluster
from tests.engines.networked import DEPLOY_TIMEOUT_S, ROUTER, Inside, answering, service
from tests.engines.requirement import require_engines, require_programs

pytestmark = [pytest.mark.engine, pytest.mark.soak]


@pytest.fixture
def hosts() -> Iterator[Cluster]:
    require_engines()
    require_programs("wg", "nft")
    with cluster(2) as made:
        yield made


def shop(hosts: Cluster) -> tuple[Host, Host]:
    """Deploy ``web`` and ``db``, and return their hosts once ``web`` reaches ``db``. ``web`` is slow to stop."""
    first, second = hosts.start_agents(2)
    web = service(first, *SLEEP) | {"stop_signal": "SIGCONT", "stop_grace_period": "3s"}
    hosts.deploy(first, {"name": "shop", "services": {"web": web, "db": service(second, *answering("echo db"))}})
    hosts.eventually(lambda: Inside(first, "web/1").asked("db") == "db", DEPLOY_TIMEOUT_S, "web reaches db")
    return first, second


def test_doctor_finds_a_low_mtu_a_blocked_port_and_a_conflicting_route(hosts: Cluster) -> None:
    first, second = shop(hosts)

    def wait_for_finding(text: str) -> None:
        hosts.eventually(lambda: text in first.agent.run("doctor", "--json").output, DEPLOY_TIMEOUT_S, text)

    wait_for_finding(f"packets of 1420 bytes reach {second.name}")
    second.machine.run(["nft", "add table ip path; add chain ip path in { type filter hook input priority 0; }"])
    second.machine.run(["nft", "add rule ip path in udp dport 51820 ip length > 1430 drop"])
    wait_for_finding("set network_mtu = 1360")
    second.machine.run(["nft", "add rule ip path in udp dport 51820 drop"])
    wait_for_finding(f"no reply through the WireGuard tunnel from {second.name} (UDP port 51820)")
    first.machine.run(["ip", "route", "add", "10.200.0.0/24", "dev", "eth0"])
    wait_for_finding("this host's routes to 10.200.0.0/24")


def test_a_removed_application_leaves_no_network_even_where_the_agent_was_down(hosts: Cluster) -> None:
    first, second = shop(hosts)
    second.agent.kill()
    first.agent.gary("remove", "shop")
    second.agent.start()

    def left(host: Host) -> list[str]:
        networks = [network["Name"] for network in host.engine.ask("GET", "/networks")]
        words = [*networks, *host.machine.run(["ip", "link"]).split()]
        # A restarted agent may remove the router with the last network, and then set it up empty.
        listing = f"ip netns exec {ROUTER} sh -ec 'ip route | sed /^default/d; wg show all peers' || echo no router"
        in_router = host.machine.run(["sh", "-c", listing])
        return [word for word in words if word.startswith("gary")] + in_router.splitlines()

    hosts.eventually(lambda: not left(first), DEPLOY_TIMEOUT_S, "nothing is left where a container stopped slowly")
    hosts.eventually(lambda: not left(second), DEPLOY_TIMEOUT_S, "nothing is left where the agent was down")
