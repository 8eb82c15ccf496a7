"""Tests of the fence in real network namespaces."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import re
import select
import socket
import threading
import time
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from pathlib import Path

import pytest

from gary.core.io.fence_requests import ActivateLease, CloseFence, PrepareLease, RemoveFence
from gary.core.io.io_requests import ApplyNetwork
from gary.daemon.replication.fence import Fences
from gary.model.ipv6_addresses import ipv6_address
from gary.network.base import NetworkSettings, Wanted, bridge
from gary.network.firewall.firewall_watch import FirewallWatch
from gary.network.testing import SHOP, container, network
from gary.system.syscalls import setns
from tests.engines.engines import IMAGE, Engine, image_archive
from tests.engines.namespaces import workspace
from tests.gary.network.hosts import PATIENCE_S, Agent, Container, Host, Place, hosts
from tests.gary.network.published import NEAR, TO_NEAR, WEB, Site, run_container, seconds_until, site
from tests.gary.network.test_linux import create_network

pytestmark = pytest.mark.engine

SILENCE_S = 0.3
TICK_S = 0.02
"""More than the resolution of the kernel's timers."""
LONG_S = 600.0
NEIGHBOUR = container(SHOP, 1, 1)
BRIDGE = bridge(network(SHOP, 1).id)
_numbers = itertools.count(1)


@dataclass(frozen=True)
class Connection:
    client: socket.socket
    server: socket.socket


def deliveries(connections: Mapping[str, Connection], timeout_s: float) -> set[str]:
    """Send a byte in both directions of each connection. Return the directions in which one arrives in time."""
    waiting: dict[socket.socket, str] = {}
    for name, ends in connections.items():
        waiting |= {ends.client: f"{name} (to the client)", ends.server: f"{name} (to the server)"}
    for end in waiting:
        end.send(b"x")
    arrived, deadline = set(), time.monotonic() + timeout_s
    while waiting and (ready := select.select(list(waiting), [], [], max(0, deadline - time.monotonic()))[0]):
        for end in ready:
            assert end.recv(4096), f"{waiting[end]} was closed"
            arrived.add(waiting.pop(end))
    return arrived


def all_carry(connections: Mapping[str, Connection]) -> bool:
    return len(deliveries(connections, PATIENCE_S)) == 2 * len(connections)


def accepted(stack: contextlib.ExitStack, listening: socket.socket, client: socket.socket) -> Connection:
    return Connection(stack.enter_context(client), stack.enter_context(listening.accept()[0]))


def connected(stack: contextlib.ExitStack, client: Place, server: Place, *through: object) -> Connection:
    """Open a TCP connection to port 80 of ``server``, directly or ``through`` another address and port."""
    with server.listen() as listening:
        address, port = through or (server.address, 80)
        return accepted(stack, listening, client.connect(str(address), int(str(port))))


def paired(stack: contextlib.ExitStack, first: Place, second: Place) -> Connection:
    """Return two UDP sockets that send to each other. Unlike TCP, they show at once that a fence has opened again."""
    client, server = stack.enter_context(first.datagrams()), stack.enter_context(second.datagrams())
    client.connect(server.getsockname())
    server.connect(client.getsockname())
    return Connection(client, server)


def link_local(stack: contextlib.ExitStack, client: Place, server: Place) -> Connection:
    for place, address in ((client, "fe80::1"), (server, "fe80::2")):
        place.ip(f"address replace {address}/64 dev eth0 nodad")
    with server.inside(lambda: socket.create_server(("::", 86), family=socket.AF_INET6)) as listening:
        return accepted(stack, listening, client.connect("fe80::2%eth0", 86))


def over_ipv6(stack: contextlib.ExitStack, client: Place, server: Place) -> Connection:
    for place in (client, server):
        place.ip(f"address replace {ipv6_address(place.address)}/96 dev eth0 nodad")
    with server.inside(lambda: socket.create_server(("::", 87), family=socket.AF_INET6)) as listening:
        return accepted(stack, listening, client.connect(ipv6_address(server.address), 87))


def renew(agent: Agent, timeout_s: float, fence: str = "shop/db", address: str = NEAR) -> float:
    """Prepare and activate a lease. Return the time by which it has ended."""
    number = next(_numbers)
    assert agent.ask(PrepareLease(fence, number, timeout_s)) == ""
    end = time.monotonic() + timeout_s + TICK_S
    assert agent.ask(ActivateLease(fence, number, (address,))) == ""
    return end


def sleep_until(moment: float) -> None:
    time.sleep(max(0, moment - time.monotonic()))


def resolves(asker: Container) -> bool:
    with contextlib.suppress(TimeoutError):
        asker.ask("nothing.gary.internal", timeout_s=1)
        return True
    return False


def every_path(stack: contextlib.ExitStack, place: Site, neighbour: Container) -> dict[str, Connection]:
    near, host, outside = place.near, place.entry.place, place.other.place
    return {
        "same bridge": connected(stack, neighbour, near),
        "same bridge, UDP": paired(stack, neighbour, near),
        "same bridge, link-local": link_local(stack, neighbour, near),
        "same bridge, IPv6": over_ipv6(stack, neighbour, near),
        "virtual IP": connected(stack, neighbour, near, TO_NEAR, 80),
        "from another host": connected(stack, place.far, near),
        "to another host": connected(stack, near, place.far),
        "from the host": connected(stack, host, near),
        "ingress port": connected(stack, outside, near, host.address, 8080),
        "ingress port on localhost": connected(stack, host, near, "127.0.0.1", 8080),
    }


@pytest.mark.soak
@pytest.mark.parametrize("bridge_filter", [1, 0])
def test_renewals_keep_every_path_open_and_the_timeout_silences_them(bridge_filter: int) -> None:
    timeout_s = 2
    with site() as place, contextlib.ExitStack() as stack:
        place.shell(f"modprobe -q br_netfilter || true; sysctl net.bridge.bridge-nf-call-iptables={bridge_filter}")
        place.publish(*WEB)
        neighbour = run_container(place.entry, NEIGHBOUR)
        paths, control = every_path(stack, place, neighbour), {"control": connected(stack, place.far, neighbour)}
        control["IPv6"] = over_ipv6(stack, run_container(place.entry, container(SHOP, 1, 2)), neighbour)
        end = first_end = renew(place.entry.agent, timeout_s)
        while time.monotonic() < first_end + SILENCE_S:
            end = renew(place.entry.agent, timeout_s)
            sleep_until(end - timeout_s * 3 / 4)
            assert all_carry(paths), "a renewal did not extend the lease"
        sleep_until(end)
        assert deliveries(paths, SILENCE_S) == set()
        assert all_carry(control)


@dataclass(frozen=True)
class Pair:
    """A host with two containers on one bridge, of which ``near`` is fenced."""

    host: Host
    near: Container
    link: Connection

    @property
    def is_open(self) -> bool:
        return all_carry({"": self.link})

    @property
    def is_closed(self) -> bool:
        return not deliveries({"": self.link}, SILENCE_S)

    def tables(self) -> list[str]:
        return self.host.machine.run(["nft", "list", "tables", "bridge"]).splitlines()

    def transactions(self) -> int:
        """Return the number of nftables transactions so far, including one that this call makes."""
        echo = self.host.machine.run(["nft", "--echo", "add table ip counting; delete table ip counting"])
        return int(echo.partition("new generation ")[2].split()[0])


@pytest.fixture
def pair() -> Iterator[Pair]:
    with hosts(1) as (host,), contextlib.ExitStack() as stack:
        host.make_bridge(network(SHOP, 1))
        near, neighbour = (host.run_container(network(SHOP, 1), address) for address in (NEAR, NEIGHBOUR))
        yield Pair(host, near, paired(stack, neighbour, near))


def test_only_the_activation_of_the_latest_timer_opens_a_closed_fence(pair: Pair) -> None:
    agent = pair.host.agent
    assert agent.ask(CloseFence("shop/db")) == agent.ask(RemoveFence("shop/db")) == ""
    assert pair.tables() == []
    renew(agent, LONG_S)
    assert agent.ask(PrepareLease("shop/db", 1001, LONG_S)) == ""
    assert pair.is_open
    assert agent.ask(CloseFence("shop/db")) == ""
    assert "unknown" in agent.ask(ActivateLease("shop/db", 1001, (NEAR,)))
    assert agent.ask(PrepareLease("shop/db", 1002, LONG_S)) == agent.ask(PrepareLease("shop/db", 1003, LONG_S)) == ""
    assert "unknown" in agent.ask(ActivateLease("shop/db", 1002, (NEAR,)))
    assert "invalid address" in agent.ask(ActivateLease("shop/db", 1003, ("1; flush ruleset",)))
    assert pair.is_closed
    assert agent.ask(ActivateLease("shop/db", 1003, (NEAR,))) == ""
    assert pair.is_open
    assert "invalid lease timeout" in agent.ask(PrepareLease("shop/db", 1004, 0.001))


@pytest.mark.soak
def test_requests_that_arrive_together_share_a_transaction_and_fail_separately(pair: Pair) -> None:
    agent = pair.host.agent
    fences = {f"app{n}/db": f"10.130.32.{n}" for n in range(20)} | {"shop/db": NEAR}
    before = pair.transactions()
    assert not any(agent.ask_at_once(PrepareLease(fence, 1, LONG_S) for fence in fences))
    assert not any(agent.ask_at_once(ActivateLease(fence, 1, (address,)) for fence, address in fences.items()))
    assert pair.transactions() - before == 3
    assert len(pair.tables()) == len(fences)
    assert pair.is_open

    pair.host.machine.run(["nft", "delete", *pair.tables()[1].split()])
    activations = [ActivateLease(fence, 1, (address,)) for fence, address in fences.items() if address != NEAR]
    invalid, closed, *activated = agent.ask_at_once([PrepareLease("a/db", 2, 0), CloseFence("shop/db"), *activations])
    assert "invalid lease timeout" in invalid
    assert not closed
    assert ["No such file" in error for error in activated if error] == [True]
    assert pair.is_closed

    in_order = [PrepareLease("shop/db", 3, LONG_S), ActivateLease("shop/db", 3, (NEAR,))]
    assert agent.ask_at_once(in_order) == ["", ""]
    assert pair.is_open


def test_a_late_activation_does_not_restart_the_timer(pair: Pair) -> None:
    assert pair.host.agent.ask(PrepareLease("shop/db", 1, 0.2)) == ""
    time.sleep(0.2 + TICK_S)
    assert pair.host.agent.ask(ActivateLease("shop/db", 1, (NEAR,))) == ""
    assert pair.is_closed
    assert pair.host.agent.ask(ActivateLease("shop/db", 1, (container(SHOP, 1, 2),))) == ""
    assert pair.is_open


@pytest.mark.soak
def test_a_lease_ends_on_time_across_an_agent_restart_and_network_repairs(pair: Pair) -> None:
    agent, wanted = pair.host.agent, Wanted((replace(network(SHOP, 1), ingress=WEB[:1]),))
    assert agent.apply(wanted) == ""
    seconds_until(lambda: resolves(pair.near))
    assert agent.ask(PrepareLease("shop/db", 1, 3)) == ""
    end = time.monotonic() + 3 + TICK_S
    assert agent.ask(ActivateLease("shop/db", 1, (NEAR,))) == ""
    agent.kill()
    assert pair.is_open
    agent.start()
    assert agent.ask(PrepareLease("shop/db", 1, LONG_S)) == ""
    assert agent.apply(wanted) == agent.apply(wanted) == ""
    sleep_until(end)
    assert pair.is_closed
    assert not resolves(pair.near)
    assert agent.ask(ActivateLease("shop/db", 1, (NEAR,))) == ""
    assert pair.is_open
    agent.kill()
    agent.start()
    assert agent.ask(CloseFence("shop/db")) == ""
    assert pair.is_closed


def test_after_a_flush_the_next_request_restores_the_fence_without_its_lease(pair: Pair) -> None:
    agent = pair.host.agent
    renew(agent, LONG_S)
    assert agent.ask(PrepareLease("shop/db", 1001, LONG_S)) == ""
    pair.host.machine.run(["nft", "flush", "ruleset"])
    assert "No such file" in agent.ask(ActivateLease("shop/db", 1001, (NEAR,)))
    assert agent.ask(PrepareLease("shop/db", 1002, LONG_S)) == ""
    assert pair.is_closed
    assert agent.ask(ActivateLease("shop/db", 1002, (NEAR,))) == ""
    assert pair.is_open


def test_renewals_run_no_program_until_rules_or_devices_change(pair: Pair) -> None:
    agent, machine = pair.host.agent, pair.host.machine

    def lease_rule_after_renewal(timeout_s: float = LONG_S) -> tuple[str, str]:
        """Return the rule without its key, and the handle of a rule that each run of nft writes again."""
        renew(agent, timeout_s)
        listed = machine.run(["nft", "--handle", "list", *pair.tables()[0].split()])
        return re.sub(r"0x\w+", "", re.findall(r".*@timers accept", listed)[0]), re.findall(r"drop # .*", listed)[0]

    renew(agent, LONG_S)
    seconds_until(lambda: lease_rule_after_renewal() == lease_rule_after_renewal())
    rule, handle = lease_rule_after_renewal()
    assert lease_rule_after_renewal(0.5) == (rule, handle)
    time.sleep(0.5 + TICK_S)
    assert pair.is_closed
    assert lease_rule_after_renewal() == (rule, handle)
    assert pair.is_open

    machine.run(["nft", "flush", "chain", *pair.tables()[0].split()[1:], "fenced"])
    assert lease_rule_after_renewal()[0] == rule
    assert agent.ask(CloseFence("shop/db")) == ""
    assert pair.is_closed

    renew(agent, LONG_S)
    pair.host.ip(f"link add name late master {BRIDGE} type veth peer name late-peer")
    renew(agent, LONG_S)
    assert '"late"' in machine.run(["nft", "list", "set", *pair.tables()[0].split()[1:], "own_ports"])


@pytest.mark.soak
def test_other_agents_and_equal_addresses_on_other_bridges_are_unaffected(pair: Pair) -> None:
    host, foreign = pair.host, replace(network(SHOP, 1), id="foreign")
    host.ip("link add name gary-foreign type bridge", "link set gary-foreign up")
    host.machine.run(["iptables", "--policy", "FORWARD", "ACCEPT"])
    twin, its_neighbour = (host.run_container(foreign, address) for address in (NEAR, NEIGHBOUR))
    second = Agent(host.machine, NetworkSettings(bytes(32), 51821, namespace="second"))
    second.start()
    with contextlib.ExitStack() as stack:
        stack.callback(second.stop)
        others = {"IPv4": paired(stack, its_neighbour, twin), "IPv6": link_local(stack, its_neighbour, twin)}
        renew(host.agent, LONG_S)
        renew(second, LONG_S, address=container(SHOP, 2))
        assert second.ask(CloseFence("shop/db")) == ""
        assert pair.is_open
        assert host.agent.ask(CloseFence("shop/db")) == second.ask(RemoveFence("shop/db")) == ""
        assert pair.is_closed
        assert all_carry(others)
    assert host.agent.ask(RemoveFence("shop/db")) == ""
    assert pair.is_open


def test_a_node_without_networks_removes_a_fence_once_its_lease_and_its_bridge_are_gone(pair: Pair) -> None:
    agent = pair.host.agent
    renew(agent, LONG_S)
    renew(agent, LONG_S, "blog/db", "10.130.32.18")
    assert agent.ask(CloseFence("shop/db")) == agent.ask(ApplyNetwork(Wanted())) == ""
    assert len(pair.tables()) == 2
    pair.host.ip(f"link delete {BRIDGE}")
    assert agent.ask(CloseFence("blog/db")) == agent.ask(ApplyNetwork(Wanted())) == ""
    assert pair.tables() == []


def firewall_watch(host: Host) -> FirewallWatch:
    with Path("/proc/thread-self/ns/net").open("rb") as own:
        host.machine.enter_network()
        try:
            return FirewallWatch()
        finally:
            setns(own.fileno(), 0)


async def test_renewals_cause_no_repair_of_the_firewall(pair: Pair) -> None:
    with contextlib.closing(firewall_watch(pair.host)) as watch:
        renew(pair.host.agent, LONG_S)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(watch.changed(), SILENCE_S)
        pair.host.machine.run(["nft", "add", "table", "ip", "control"])
        await asyncio.wait_for(watch.changed(), PATIENCE_S)


async def test_the_firewall_watch_tells_new_rules_from_other_changes(pair: Pair) -> None:
    changes = {
        "add table ip other; add chain ip other one": False,
        "add table ip gary-1-guard; add rule ip other one accept": True,
        "flush table ip other; add rule ip other one accept": False,
    }
    with contextlib.closing(firewall_watch(pair.host)) as watch:
        for change, has_only_new_rules in changes.items():
            pair.host.machine.run(["nft", change])
            await asyncio.wait_for(watch.changed(), PATIENCE_S)
            assert watch.forget_changes() is has_only_new_rules


def test_a_lease_waits_for_no_thread_that_is_busy_with_the_disk(pair: Pair, tmp_path: Path) -> None:
    async def renew_beside_blocked_threads() -> list[tuple[str, ...]]:
        loop, disk = asyncio.get_running_loop(), threading.Event()
        loop.set_default_executor(ThreadPoolExecutor(1))
        loop.run_in_executor(None, disk.wait)
        requests = [r for n in (1, 2) for r in (PrepareLease("db", n, LONG_S), ActivateLease("db", n, (NEAR,)))]
        try:
            with contextlib.closing(Fences(tmp_path)) as fences:
                return [await asyncio.wait_for(fences.answer([each]), PATIENCE_S) for each in requests]
        finally:
            disk.set()

    with ThreadPoolExecutor(1, initializer=pair.host.machine.enter_network) as thread:
        assert thread.submit(asyncio.run, renew_beside_blocked_threads()).result() == [("",)] * 4


def start_published(engine: Engine) -> Place:
    """Start a container at ``NEAR`` whose port 80 is published as 9090."""
    body = {
        "Image": IMAGE,
        "Cmd": ["sleep", "600"],
        "ExposedPorts": {"80/tcp": {}},
        "HostConfig": {"NetworkMode": BRIDGE, "PortBindings": {"80/tcp": [{"HostPort": "9090"}]}, "Init": False},
        "NetworkingConfig": {"EndpointsConfig": {BRIDGE: {"IPAMConfig": {"IPv4Address": NEAR}}}},
        "StopTimeout": 0,
    }
    created = engine.ask("POST", "/containers/create", body)["Id"]
    engine.ask("POST", f"/containers/{created}/start")
    pid = engine.ask("GET", f"/containers/{created}/json")["State"]["Pid"]
    return Place(engine.proc / str(pid) / "ns/net", NEAR)


def test_the_timeout_silences_an_engines_published_ports_and_outbound_traffic() -> None:
    with hosts(2) as (host, other), workspace() as directory, contextlib.ExitStack() as stack:
        engine = Engine(host.machine, directory / "engine", directory.name)
        engine.start()
        stack.callback(engine.stop)
        engine.import_image(image_archive())
        renew(host.agent, LONG_S)
        create_network(engine, network(SHOP, 1))
        near = start_published(engine)
        paths = {
            "published port": connected(stack, other.place, near, host.place.address, 9090),
            "published port, from the host": connected(stack, host.place, near, host.place.address, 9090),
            "docker-proxy": connected(stack, host.place, near, "127.0.0.1", 9090),
            "docker-proxy, IPv6": connected(stack, host.place, near, "::1", 9090),
            "outbound": connected(stack, near, other.place),
        }
        assert all_carry(paths)
        sleep_until(renew(host.agent, 0.5))
        assert deliveries(paths, SILENCE_S) == set()

        engine.stop()
        engine.start()
        with start_published(engine).listen():
            with pytest.raises(TimeoutError):
                other.place.connect(host.place.address, 9090, timeout_s=1)
            renew(host.agent, LONG_S)
            other.place.connect(host.place.address, 9090).close()
