"""How the kernel holds, announces and drops a floating address, for IPv4 and IPv6. No engine or agent runs."""

from __future__ import annotations

import asyncio
import inspect
import json
import socket
import time
from collections.abc import Iterator
from dataclasses import dataclass, replace
from ipaddress import IPv4Address, IPv6Address
from unittest.mock import Mock

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gary.config import AgentConfig
from gary.core.io.address_requests import CheckAddress, HoldAddress, HoldResult, ReleaseAddress
from gary.daemon.host.host_location import locate
from gary.model.errors import ConfigError
from gary.network.base import NetworkFailed
from gary.network.floating import host_addresses
from gary.network.floating.arp_packets import advertiser, arp_sender
from gary.network.floating.host_addresses import lan_subnets
from tests.benchmarks.measuring import wait_until
from tests.engines.namespaces import Machine, Switch
from tests.engines.outside import in_namespace
from tests.engines.requirement import require_engines
from tests.gary.daemon.handlers import handlers_with

PATIENCE_S = 20.0


@dataclass
class Lan:
    prefix: str
    length: int
    switch: Switch
    machines: dict[int, Machine]

    @property
    def floating(self) -> str:
        return f"{self.prefix}150"

    def ip(self, number: int, line: str):
        return json.loads(self.machines[number].run(["ip", "-json", *line.split()]) or "[]")

    def add_own_address(self, number: int) -> None:
        self.ip(
            number, f"address replace {self.prefix}{number}/{self.length} dev eth0" + " nodad" * (":" in self.prefix)
        )

    def ask(self, number: int, request):
        # The handler's own threads are not in the namespace.
        execute = inspect.unwrap(handlers_with().handler_of(type(request)))
        return in_namespace(self.machines[number].network, lambda: execute(request))

    def hold(self, number: int, **changes) -> HoldResult:
        return self.ask(number, replace(HoldAddress(self.floating, 60, is_on_lan=True, must_be_free=True), **changes))

    def has(self, number: int) -> bool:
        return bool(self.ip(number, f"address show to {self.floating}"))

    def cached_mac(self, number: int) -> str:
        return next((each.get("lladdr", "") for each in self.ip(number, f"neigh show {self.floating}")), "")

    def send(self, number: int, to: str) -> str:
        """Send a datagram, and return its source address."""

        def send() -> str:
            with socket.socket(socket.AF_INET6 if ":" in to else socket.AF_INET, socket.SOCK_DGRAM) as udp:
                udp.connect((to, 9))
                udp.send(b"")
                return udp.getsockname()[0]

        return in_namespace(self.machines[number].network, send)


def mac(number: int) -> str:
    return f"02:00:00:00:00:{number:02x}"


@pytest.fixture(params=[("10.77.0.", 24), ("fd77::", 64)], ids=["ipv4", "ipv6"])
def lan(request: pytest.FixtureRequest) -> Iterator[Lan]:
    require_engines()
    made = Lan(*request.param, Switch(), {number: Machine() for number in (1, 2, 3)})
    try:
        made.switch.start()
        for number, machine in made.machines.items():
            machine.power_on()
            made.switch.plug_in(machine, number)
            made.add_own_address(number)
        for number in made.machines:
            wait_until(
                lambda n=number: made.ip(n, "link show eth0")[0]["operstate"] == "UP", PATIENCE_S, "the link is up"
            )
        yield made
    finally:
        for machine in made.machines.values():
            machine.power_off()
        made.switch.stop()


@pytest.mark.engine
def test_a_second_host_finds_the_holder_and_can_take_the_clients_from_it(lan: Lan) -> None:
    assert lan.hold(1) == HoldResult(is_held=True)
    lan.send(3, lan.floating)
    wait_until(lambda: lan.cached_mac(3) == mac(1), PATIENCE_S, "the client finds the holder")
    assert mac(1) in lan.ask(2, CheckAddress(lan.floating, is_on_lan=True))
    assert (lan.hold(2), lan.has(2), lan.cached_mac(3)) == (HoldResult(False, mac(1)), False, mac(1))

    assert lan.hold(2, must_be_free=False).is_held
    wait_until(lambda: lan.cached_mac(3) == mac(2), PATIENCE_S, "the announcement arrives")
    assert lan.hold(1) == lan.hold(1, announces=True, defers=True) == HoldResult(True, mac(2))
    assert lan.cached_mac(3) == mac(2)
    lan.ask(1, ReleaseAddress(lan.floating))
    assert (lan.has(1), lan.hold(2)) == (False, HoldResult(is_held=True))


@pytest.mark.engine
@pytest.mark.parametrize("lan", [("10.77.0.", 24)], indirect=True)
def test_a_client_that_sent_too_early_reaches_a_published_port_from_the_same_source_port(lan: Lan) -> None:
    def udp(number: int) -> socket.socket:
        return in_namespace(lan.machines[number].network, lambda: socket.socket(type=socket.SOCK_DGRAM))

    host, hook = lan.machines[1], "type nat hook prerouting priority -100"
    host.run(["sysctl", "net.ipv4.ip_forward=1"])
    host.run(["nft", f"table ip t {{ chain c {{ {hook}; fib daddr type local udp dport 9 redirect to 10; }}; }}"])
    lan.ip(3, f"neigh replace {lan.floating} lladdr {mac(1)} dev eth0")
    with udp(1) as server, udp(3) as client:
        server.bind(("", 10))
        server.settimeout(PATIENCE_S)
        client.sendto(b"early", (lan.floating, 9))
        count = ["sysctl", "-n", "net.netfilter.nf_conntrack_count"]
        wait_until(lambda: int(host.run(count)), PATIENCE_S, "the host tracks the flow")
        assert lan.hold(1).is_held
        client.sendto(b"again", (lan.floating, 9))
        assert server.recv(8) == b"again"


@pytest.mark.engine
@pytest.mark.parametrize("lan", [("10.77.0.", 24)], indirect=True)
def test_a_new_subnet_is_reported_and_a_bridge_of_containers_causes_no_search(lan: Lan, monkeypatch) -> None:
    monkeypatch.setattr(host_addresses, "lan_subnets", search := Mock(wraps=lan_subnets))
    monkeypatch.setattr(host_addresses, "SETTLE_S", 0.0)
    lan.ip(1, "link add gary-0a type bridge")

    async def watch():
        reports = asyncio.Queue()
        watching = asyncio.create_task(host_addresses.watch_subnets((), reports.put_nowait))
        assert await reports.get() == ("10.77.0.0/24",)
        lan.ip(1, "address add 10.130.0.1/24 dev gary-0a")
        await asyncio.sleep(0.2)
        lan.ip(1, "address add 10.78.0.1/24 dev eth0")
        assert await reports.get() == ("10.77.0.0/24", "10.78.0.0/24")
        watching.cancel()

    in_namespace(lan.machines[1].network, lambda: asyncio.run(asyncio.wait_for(watch(), PATIENCE_S)))
    assert search.call_count == 2


@pytest.mark.engine
def test_the_kernel_removes_an_address_unless_it_is_renewed(lan: Lan) -> None:
    lan.hold(1, lifetime_s=2)
    lan.hold(1, lifetime_s=60)
    time.sleep(3)
    assert lan.has(1)
    lan.hold(1, lifetime_s=1)
    wait_until(lambda: not lan.has(1), PATIENCE_S, "the address expires")


@pytest.mark.engine
def test_the_address_never_becomes_the_source_or_the_advertised_address(lan: Lan, tmp_path) -> None:
    own, is_ipv6 = f"{lan.prefix}1", ":" in lan.prefix
    config = AgentConfig(state_dir=tmp_path, bind="[::]:7700" if is_ipv6 else "0.0.0.0:7700")
    default_route = f"{'-6' * is_ipv6} route replace default dev eth0"
    subnets = in_namespace(lan.machines[1].network, lan_subnets)
    lan.hold(1)
    assert lan.send(1, f"{lan.prefix}2") == own
    assert in_namespace(lan.machines[1].network, lan_subnets) == subnets

    # A DHCP client removes the host's address, and adds it again after the floating one.
    lan.ip(1, f"address delete {own}/{lan.length} dev eth0")
    lan.ip(1, default_route)
    assert lan.has(1)
    try:
        assert lan.floating not in in_namespace(lan.machines[1].network, lambda: locate(config, "").advertised)
    except ConfigError:
        assert is_ipv6
    with pytest.raises(NetworkFailed, match="no address in its subnet"):
        lan.hold(1)
    lan.add_own_address(1)
    assert lan.send(1, f"{lan.prefix}2") == own
    assert own in in_namespace(lan.machines[1].network, lambda: locate(config, "").advertised)


@pytest.mark.engine
def test_a_host_keeps_its_own_address_and_takes_none_without_a_link(lan: Lan) -> None:
    own = f"{lan.prefix}1"
    with pytest.raises(NetworkFailed, match="one of the host's own addresses"):
        lan.hold(1, address=own)
    lan.ask(1, ReleaseAddress(own))
    assert lan.ip(1, f"address show to {own}")

    lan.switch.cut(1)
    wait_until(lambda: lan.ip(1, "link show eth0")[0]["operstate"] != "UP", PATIENCE_S, "the link is down")
    with pytest.raises(NetworkFailed, match="the link of eth0 is down"):
        lan.hold(1)


@pytest.mark.engine
def test_a_claimed_address_goes_on_the_loopback_device(lan: Lan) -> None:
    lan.hold(1, is_on_lan=False)
    assert [link["ifname"] for link in lan.ip(1, f"address show to {lan.floating}")] == ["lo"]
    lan.ask(1, ReleaseAddress(lan.floating))
    assert not lan.has(1)


@given(st.binary(max_size=64), st.booleans())
def test_any_packet_gives_a_mac_address_or_none(packet: bytes, is_about_it: bool) -> None:
    four, six = IPv4Address("10.77.0.150"), IPv6Address("fd77::150")
    arp = packet[:14].ljust(14) + four.packed + packet[18:] if is_about_it else packet
    advertisement = b"\x88" + bytes(7) + six.packed + packet if is_about_it else packet
    assert {len(found) for found in (arp_sender(arp, four), advertiser(advertisement, six)) if found} <= {6}
    assert (advertiser(advertisement, six) is not None) == is_about_it


@pytest.mark.engine
def test_a_new_holder_resets_the_idle_clients_of_a_dead_one(lan: Lan) -> None:
    to, family = (lan.floating, 80), socket.AF_INET6 if ":" in lan.prefix else socket.AF_INET
    tracking = "table inet engine { chain input { type filter hook input priority 0; ct state new accept; }; }"
    lan.machines[1].run(["nft", tracking])
    lan.hold(1)
    with (
        in_namespace(lan.machines[1].network, lambda: socket.create_server(to, family=family)),
        in_namespace(lan.machines[3].network, lambda: socket.create_connection(to, PATIENCE_S)) as client,
    ):
        clients = lan.hold(1, lists_clients=True).clients
        lan.ip(1, "link set eth0 down")
        lan.hold(2)
        lan.hold(2, former_clients=(b"bad", clients))
        with pytest.raises(ConnectionResetError):
            client.recv(1)
