"""A journey of a floating address on a LAN of real hosts, judged by a machine that knows only the address."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from tests.engines.floating import (
    CLIENT_NUMBER,
    FLOATING,
    PORT,
    Visitor,
    holders,
    mac,
    the_holder,
    visitor,
    web,
)
from tests.engines.hosts import Cluster, Host
from tests.engines.namespaces import GATEWAY, Machine, address

pytestmark = pytest.mark.engine

PATIENCE_S = 60.0
SITE_CLIENT_NUMBER = CLIENT_NUMBER + 1
Site = tuple[Cluster, Visitor]


@pytest.fixture
def client(hosts: Cluster) -> Iterator[Visitor]:
    with visitor(hosts) as machine:
        yield machine


def shop(name: str = "shop", **services: Any) -> dict[str, Any]:
    return {"name": name, "services": services}


def without(hosts: list[Host], host: Host) -> list[Host]:
    return [each for each in hosts if each is not host]


def takes(hosts: list[Host]) -> int:
    return sum(host.agent.log.read_text().count(f"holds {FLOATING}") for host in hosts)


def is_served(hosts: Cluster, client: Visitor, ip: str = FLOATING, port: int = PORT) -> None:
    hosts.eventually(lambda: client.get(ip, port=port, timeout_s=0.5), PATIENCE_S, f"{ip} serves the client")


def is_whole(hosts: Cluster, host: Host) -> None:
    hosts.eventually(lambda: host.agent.ask("/v1/deployments/shop")["state"] == "whole", PATIENCE_S, "shop is whole")


@pytest.fixture(scope="module")
def three(shared_hosts: Cluster) -> list[Host]:
    return shared_hosts.start_agents(3)


@pytest.fixture(scope="module")
def site(shared_hosts: Cluster, three: list[Host]) -> Iterator[Site]:
    """The hosts with the application ``shop``, and its client."""
    with visitor(shared_hosts, SITE_CLIENT_NUMBER) as machine:
        shared_hosts.deploy(three[0], shop(web=web()))
        yield shared_hosts, machine


def test_the_server_sees_the_clients_address_as_soon_as_the_deploy_has_ended(site: Site) -> None:
    _, client = site
    ip = address(SITE_CLIENT_NUMBER)
    assert client.get(path="/cgi-bin/client", timeout_s=PATIENCE_S) in (ip, f"[::ffff:{ip}]")


def test_an_address_in_use_is_refused(site: Site, three: list[Host]) -> None:
    (hosts, _), blogs = site, address(153)
    hosts.deploy(three[0], {**shop("blog", web=web(1, floating=blogs, port=8081)), "x-gary": {"resilience": 1}})
    outsider = next(host for host in three if "blog" not in str(host.agent.ask("/v1/deployments")))
    for used, reason in {
        three[1].ip: "it is the address of node h2",
        GATEWAY: "it is the host's gateway",
        address(255): "it is the network or broadcast address of 10.77.0.0/24",
        address(SITE_CLIENT_NUMBER): f"another machine uses it (MAC address 02:00:00:00:00:{SITE_CLIENT_NUMBER:02x})",
        blogs: "another application uses it",
        "192.0.2.7": "no host is in its subnet",
    }.items():
        refused = outsider.agent.run("deploy", str(hosts.write(shop("wiki", web=web(floating=used, port=8082)))))
        assert refused.exit_code
        assert f"cannot use the address {used}: {reason}" in " ".join(refused.talk.split())
    three[0].agent.gary("remove", "blog")
    hosts.eventually(lambda: not holders(three, blogs), PATIENCE_S, "the address is removed with its application")


@pytest.mark.soak
def test_updates_drains_and_shutdowns_move_the_address_before_the_replica_stops(site: Site, three: list[Host]) -> None:
    hosts, client = site
    the_holder(hosts, three)
    takes_before = takes(three)  # Replicas that start together can both take the address for a moment.
    with client.browsing(timeout_s=10.0) as results:
        hosts.deploy(three[0], shop(web=web(environment={"VERSION": "2"})))
        drained = the_holder(hosts, three)
        drained.agent.gary_lines("drain")
        assert drained not in holders(three)
        drained.agent.gary_lines("undrain")
        leaving = the_holder(hosts, three)
        leaving.agent.stop(is_host_shutting_down=True)
        assert leaving not in holders(three)
        leaving.power_off()
        is_served(hosts, client)
    moves = takes(three) - takes_before
    errors = [error for _, error in results if error]
    # A move resets the one connection that is open at that moment. A closed port would refuse many.
    assert len(errors) <= moves <= 4, errors
    assert not any("refused" in error for error in errors)


def test_another_host_serves_the_address_after_a_power_loss(site: Site, three: list[Host]) -> None:
    hosts, client = site
    the_holder(hosts, three).power_off()
    is_served(hosts, client)
    the_holder(hosts, three)


@pytest.mark.soak
def test_an_agent_restart_interrupts_nothing_and_a_dead_agent_loses_the_address(
    hosts: Cluster, client: Visitor
) -> None:
    three = hosts.start_agents(3)
    hosts.deploy(three[0], shop(web=web()))
    (first,) = holders(three)
    with client.browsing(timeout_s=10.0) as results:
        for end in (first.agent.stop, first.agent.kill):
            end()
            first.agent.start()
            hosts.always(lambda: holders(three) == [first], 4.0, "the address stays")
    assert not [error for _, error in results if error]

    first.agent.kill()
    hosts.eventually(lambda: first not in holders(three), 20.0, "the kernel removes the address")
    second = the_holder(hosts, three)
    is_served(hosts, client)
    first.agent.start()
    is_whole(hosts, first)
    assert holders(three) == [second]


@pytest.mark.soak
def test_the_winner_announces_again_after_a_partition(hosts: Cluster, client: Visitor) -> None:
    three = hosts.start_agents(3)
    hosts.deploy(three[0], shop(web=web()))
    (first,) = holders(three)
    hosts.switch.separate([[first.number, CLIENT_NUMBER]])
    second = the_holder(hosts, without(three, first))
    hosts.always(lambda: client.get() and client.mac_of() == mac(first), 7.0, "both sides have a holder")
    hosts.switch.unite([*(host.number for host in hosts.hosts), CLIENT_NUMBER])
    # The client sends nothing, so only an announcement can correct its cache.
    hosts.eventually(lambda: client.mac_of() == mac(second), PATIENCE_S, "the client learns of the winner")
    assert the_holder(hosts, three) is second
    assert client.get()


@pytest.mark.soak
def test_only_willing_hosts_in_the_subnet_run_the_service(hosts: Cluster, client: Visitor) -> None:
    one, two, three, four = all_hosts = hosts.start_agents(4)
    three.agent.stop()
    three.agent.start(arguments=["--decline", "all"])
    ip, ipv6 = "10.78.0.50", "fd78::50"

    def join_subnets(machine: Machine, number: int) -> None:
        lines = f"address add 10.78.0.{number}/24 dev eth0\naddress add fd78::{number}/64 dev eth0 nodad\n"
        machine.run(["ip", "-batch", "-"], stdin=lines)

    for number, machine in ((2, two.machine), (3, three.machine), (200, client.machine)):
        join_subnets(machine, number)
    try:
        file = hosts.write(shop(web=web(1, floating=[ip, ipv6]), api=web(1, floating=ip, port=8081)))
        hosts.eventually(lambda: not one.agent.run("deploy", str(file)).exit_code, PATIENCE_S, "the subnet is known")
        assert hosts.running(all_hosts) == {"h1": [], "h2": ["api/1", "web/1"], "h3": [], "h4": []}
        assert (client.get(ip), client.get(ipv6), client.get(ip, port=8081)) == ("served",) * 3
        join_subnets(four.machine, 4)
        two.power_off()
        is_served(hosts, client, ip)
        is_served(hosts, client, ip, 8081)
        is_served(hosts, client, ipv6)
        assert holders(all_hosts, ip) == holders(all_hosts, ipv6) == [four]
    finally:
        for host in (host for host in all_hosts if host.is_on):
            for subnet in ("10.78.0.0/24", "fd78::/64"):
                host.machine.run(["ip", "address", "flush", "dev", "eth0", "to", subnet])
