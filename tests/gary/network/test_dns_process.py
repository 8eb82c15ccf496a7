"""Tests the DNS server process: it outlives the agent, is restarted and upgraded by it, and exits when unused."""

from __future__ import annotations

import select
import shutil
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from pathlib import Path

import pytest
from dnslib import RCODE, DNSRecord

from gary.network.base import Client, Wanted, router_of
from gary.network.dns.process import PROCESS_NAME
from gary.network.testing import BLOG, SHOP, container, network
from tests.gary.network.hosts import PATIENCE_S, REPOSITORY, Container, Host, hosts

DB = container(SHOP, 2)
NETWORK = replace(network(SHOP, 1), names=(("db", (DB,)),))
WANTED = Wanted((NETWORK,))
SERVER = router_of(NETWORK.subnets[0]), 53


@dataclass
class Site:
    """One host with one container."""

    host: Host
    client: Container

    def servers(self) -> list[int]:
        """Return the pids of the host's DNS servers, in the host's pid namespace."""
        listed = self.host.machine.run(["ps", "-e", "-o", "pid=,state=,comm="]).splitlines()
        rows = (line.split(maxsplit=2) for line in listed)
        return [int(pid) for pid, state, name in rows if name == PROCESS_NAME and state != "Z"]

    def restart_agent(self, installed: Path = REPOSITORY) -> None:
        self.host.agent.stop()
        self.host.agent.start(installed=installed)
        self.host.agent.answer_names(WANTED.networks)

    def forwards(self, resolver: socket.socket, meanwhile: Callable[[], None] = lambda: None) -> bool:
        """Whether the host's resolver gets a query, and the container the response."""
        question = DNSRecord.question("example.com")
        with self.client.datagrams() as client_socket:
            client_socket.sendto(question.pack(), SERVER)
            _, forwarder = resolver.recvfrom(512)
            meanwhile()
            resolver.sendto(question.reply().pack(), forwarder)
            return DNSRecord.parse(client_socket.recv(512)).header.id == question.header.id


@pytest.fixture
def site() -> Iterator[Site]:
    with hosts(1) as (host,):
        assert host.agent.apply(WANTED) == ""
        host.make_bridge(NETWORK)
        site = Site(host, host.run_container(NETWORK, container(SHOP, 1)))
        assert site.client.addresses("db") == (DB,)
        yield site


@pytest.fixture
def other_install(tmp_path: Path) -> Path:
    shutil.copytree(REPOSITORY / "gary", tmp_path / "gary")
    return tmp_path


def until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + PATIENCE_S
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.05)


def test_the_server_imports_nothing_that_costs_much_memory() -> None:
    imports = "import gary.system.pinned_code, gary.network.dns.process"
    program = f"import sys; sys.path.append(sys.argv[1]); {imports}; print(*sys.modules)"
    loaded = subprocess.check_output([sys.executable, "-I", "-S", "-B", "-c", program, REPOSITORY], text=True).split()
    assert not {"asyncio", "dataclasses", "json", "logging", "pathlib", "re", "typing", "gary.network.base"} & {*loaded}


@pytest.mark.engine
@pytest.mark.parametrize("is_internal", [False, True])
def test_a_containers_own_server_is_queried_from_that_container_or_not_at_all(site: Site, is_internal: bool) -> None:
    host, client, blog = site.host, site.client, network(BLOG, 1)
    host.make_bridge(blog)
    stranger = host.run_container(blog, container(BLOG, 1))
    stranger.ip(f"address add {client.address}/32 dev lo")
    neighbour = host.run_container(NETWORK, container(SHOP, 1, 1))
    neighbour.inside(lambda: Path("/proc/sys/net/ipv4/ip_nonlocal_bind").write_text("1"))
    for each in (stranger, neighbour):
        host.start_process(each)
    clients = (Client(client.address, resolvers=(neighbour.address,)),)
    assert host.agent.apply(Wanted((replace(NETWORK, clients=clients, is_internal=is_internal), blog))) == ""

    with neighbour.datagrams(53) as resolver, client.datagrams() as asker:

        def is_forwarded() -> bool:
            asker.sendto(DNSRecord.question("second.example").pack(), SERVER)
            return bool(select.select([resolver], [], [], 0.1)[0])

        assert client.ask("first.example").header.rcode == RCODE.SERVFAIL, "it has no process"
        host.start_process(client)
        until(is_forwarded)
        query, (source, _) = resolver.recvfrom(512)
        assert (DNSRecord.parse(query).q.qname, source) == ("second.example", client.address)


@pytest.mark.engine
def test_names_resolve_while_the_agent_is_stopped_or_dead_and_the_next_agent_adopts_the_server(site: Site) -> None:
    agent, (server,) = site.host.agent, site.servers()
    with site.host.resolver() as resolver:
        for interrupt in (lambda: agent.send_signal(signal.SIGSTOP), agent.kill):
            interrupt()
            assert site.client.addresses("db") == (DB,)
            assert site.forwards(resolver)
    agent.start()
    assert agent.apply(Wanted((replace(NETWORK, names=(("new", (DB,)),)),))) == ""
    assert site.client.addresses("new") == (DB,)
    assert site.servers() == [server]
    status = site.host.machine.run(["grep", "RssAnon", f"/proc/{server}/status"])
    assert int(status.split()[1]) < 10_000, "kB"
    assert agent.apply(Wanted()) == ""
    assert agent.questions == {"answered": 1}
    until(lambda: not site.servers())


@pytest.mark.engine
def test_a_server_that_dies_is_restarted_and_answers_the_queries_that_came_meanwhile(site: Site) -> None:
    with site.client.datagrams() as client_socket:
        for _ in range(2):
            (server,) = site.servers()
            site.host.machine.run(["kill", "-STOP", str(server)])
            client_socket.sendto(DNSRecord.question("db").pack(), SERVER)
            site.host.machine.run(["kill", "-KILL", str(server)])
            assert str(DNSRecord.parse(client_socket.recv(512)).rr[0].rdata) == DB
    assert site.host.agent.apply(WANTED) == ""
    assert site.host.agent.questions == {"answered": 3}


@pytest.mark.engine
@pytest.mark.soak
def test_a_server_that_hangs_is_replaced_at_the_next_repair(site: Site) -> None:
    site.host.machine.run(["kill", "-STOP", *map(str, site.servers())])
    assert site.host.agent.apply(WANTED) == ""
    assert site.client.addresses("db") == (DB,)


@pytest.mark.engine
def test_an_upgrade_replaces_the_server_and_loses_no_query(site: Site, other_install: Path) -> None:
    (old,) = site.servers()
    with site.client.datagrams() as client_socket, ThreadPoolExecutor(1) as thread:
        upgrade = thread.submit(site.restart_agent, other_install)
        while not upgrade.done():
            client_socket.sendto(DNSRecord.question("db").pack(), SERVER)
            assert str(DNSRecord.parse(client_socket.recv(512)).rr[0].rdata) == DB
            time.sleep(0.002)
        upgrade.result()
    until(lambda: old not in site.servers())
    site.host.agent.stop()
    site.host.agent.start()
    assert site.host.agent.apply(None) == ""
    with site.host.resolver() as resolver:
        assert site.forwards(resolver, lambda: site.host.agent.answer_names(WANTED.networks))
    until(lambda: len(site.servers()) == 1)


@pytest.mark.engine
def test_a_server_exits_when_a_new_agent_removes_the_last_network(site: Site) -> None:
    site.host.agent.kill()
    site.host.agent.start()
    assert site.host.agent.apply(Wanted()) == ""
    until(lambda: not site.servers())


@pytest.mark.engine
@pytest.mark.soak
def test_a_server_exits_when_gary_is_uninstalled(site: Site, other_install: Path) -> None:
    site.restart_agent(other_install)
    site.host.agent.stop()
    shutil.rmtree(other_install / "gary")
    until(lambda: not site.servers())


@pytest.mark.engine
def test_a_server_that_cannot_start_is_reported_with_its_error(site: Site, other_install: Path) -> None:
    site.restart_agent(other_install)
    assert site.host.agent.apply(Wanted()) == ""
    (other_install / "gary/network/dns").rename(other_install / "aside")
    assert "No module named 'gary.network.dns.process'" in site.host.agent.apply(WANTED)
    (other_install / "aside").rename(other_install / "gary/network/dns")
    assert site.host.agent.apply(WANTED) == ""
    assert site.client.addresses("db") == (DB,)
