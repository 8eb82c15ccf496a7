"""Tests that ingress ports work with the host's firewall and with IPv6 clients, as Docker's published ports do."""

from __future__ import annotations

import socket
from collections.abc import Iterator

import pytest

from gary.network.base import Ingress
from tests.engines.dockers import DEFAULT, INSTALLED, Docker, variant
from tests.engines.engines import Engine
from tests.engines.namespaces import address, workspace
from tests.gary.network.hosts import PATIENCE_S
from tests.gary.network.published import FAR, NEAR, WEB, Site, echoes, seconds_until, site

pytestmark = pytest.mark.engine

DOCKER_STARTS = "iptables -N DOCKER-USER; iptables -I FORWARD -j DOCKER-USER"


@pytest.fixture
def made() -> Iterator[Site]:
    with site() as made:
        yield made


@pytest.mark.soak
def test_the_rules_that_operators_write_apply(made: Site) -> None:
    made.shell(f"{DOCKER_STARTS}; iptables -A FORWARD -j REJECT")
    made.publish(*WEB)
    assert made.answers(8080)
    assert made.answers(8081)
    for rule in (f"-s {address(2)}", "-i eth0", "-i eth0 -p tcp --dport 80", "-i eth0 -d 10.0.0.0/8"):
        made.shell(f"iptables -F DOCKER-USER; iptables -A DOCKER-USER {rule} -j DROP")
        assert made.is_blocked(8081), rule
    made.shell("iptables -R DOCKER-USER 1 -p tcp -m conntrack --ctorigdstport 8081 -j DROP")
    assert made.is_blocked(8081)
    assert made.answers(8080)


def test_docker_user_applies_before_docker_has_started(made: Site) -> None:
    made.shell("iptables -N DOCKER-USER; iptables -A DOCKER-USER -p tcp -m conntrack --ctorigdstport 8081 -j DROP")
    made.publish(*WEB)
    assert made.answers(8080)
    assert made.is_blocked(8081)


@pytest.mark.parametrize("docker", [variant(DEFAULT), variant(INSTALLED)])
def test_docker_user_applies_when_a_real_engine_starts_after_the_agent_or_before(made: Site, docker: Docker) -> None:
    made.publish(*WEB)
    with workspace() as directory:
        engine = Engine(made.entry.machine, directory / "engine", directory.name, docker)
        engine.start()
        made.shell("iptables -I DOCKER-USER -p tcp -m conntrack --ctorigdstport 8081 -j DROP")
        for _ in range(2):
            assert made.answers(8080)
            assert made.is_blocked(8081)
            made.publish()
            made.publish(*WEB)
        engine.stop()


@pytest.mark.parametrize("flush", ["iptables -F", "iptables-legacy -F", "nft flush ruleset"])
def test_the_agent_restores_the_ports_by_itself_after_a_flush(made: Site, flush: str) -> None:
    if "legacy" in flush:  # Docker uses iptables-legacy, and the agent uses iptables-nft.
        made.shell(f"{DOCKER_STARTS}; iptables -P FORWARD DROP".replace("iptables", "iptables-legacy"))
    made.publish(*WEB)
    assert made.answers(8080)
    made.shell(flush)
    seconds_until(lambda: made.answers(8080, timeout_s=0.3))
    assert made.answers(8081)


def test_a_repair_writes_nothing_if_nothing_differs(made: Site) -> None:
    made.shell(DOCKER_STARTS)
    made.publish(*WEB)
    handles = "nft --handle --stateless list table ip gary; nft --handle --stateless list table ip filter"
    before = made.shell(handles)
    made.publish(*WEB)
    assert made.shell(handles) == before


def test_a_udp_client_that_has_sent_before_the_port_was_open_gets_through(made: Site) -> None:
    with made.other.place.datagrams() as client, made.far.datagrams(514) as server:
        client.sendto(b"early", (address(1), 5514))
        made.publish(Ingress(5514, "udp", 514, (FAR,)))
        assert echoes(client, server, (address(1), 5514))


def test_ipv6_clients_are_answered_while_the_agent_is_down_and_until_the_port_is_closed(made: Site) -> None:
    for host in (made.entry, made.other):
        host.ip(f"address add fd77::{host.number}/64 dev eth0 nodad")
    ports = (*WEB, Ingress(5514, "udp", 514, (NEAR,)))
    made.publish(*ports)
    made.entry.agent.kill()
    assert made.answers(8080, address="fd77::1")
    client = made.other.place.inside(lambda: socket.socket(socket.AF_INET6, socket.SOCK_DGRAM))
    client.settimeout(PATIENCE_S)
    with client, made.near.datagrams(514) as server:
        for size in (4, 1450, 65507):
            assert echoes(client, server, ("fd77::1", 5514), size)
    made.entry.agent.start()
    made.publish(WEB[1])
    assert made.answers(8081, address="fd77::1")
    seconds_until(lambda: len(made.shell("ss -6Hlntu '( sport < 10000 )'").splitlines()) == 1)
    made.publish()
    seconds_until(lambda: not made.shell("ss -6Hlntu '( sport < 10000 )'"))


def test_ipv4_works_where_the_ipv6_port_is_taken_and_on_a_host_without_ipv6(made: Site) -> None:
    with made.entry.place.inside(lambda: socket.create_server(("::", 8080), family=socket.AF_INET6)):
        made.publish(WEB[0])
        assert made.answers(8080)
    made.shell("echo 1 > /proc/sys/net/ipv6/conf/all/disable_ipv6")
    made.publish(*WEB)
    assert made.answers(8081)
    assert made.shell("ss -6Hlnt") == ""
