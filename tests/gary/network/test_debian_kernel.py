"""Runs the Linux network driver's contract tests on Debian 13's kernel, with the kernel's WireGuard, and the
fence and client addresses on Debian 12's.

The other tests use the kernel of their machine, and ``wireguard-go`` where that has no WireGuard.

A guest reads the machine's files over 9p, and reaches no network but the test's. Its output goes to the file
``console`` in the test's temporary directory. The WireGuard test fails if it skips a contract test, if the
``wireguard`` module was not loaded, or if ``tun`` was, which would allow ``wireguard-go``.
"""

from __future__ import annotations

import json
import sys
from dataclasses import replace
from pathlib import Path
from xml.etree import ElementTree

import pytest

from gary.network.base import NetworkSettings, VirtualAddress, Wanted
from gary.network.devices import mac_address
from gary.network.firewall.load_balancing_and_isolation import ruleset
from gary.network.firewall.local_detour import detour_rules
from gary.network.testing import SHOP, network
from tests.engines.requirement import require_engines, require_packages
from tests.gary.network import lease_timing, test_contract
from tests.gary.network.guest import DEBIAN_12, DEBIAN_13, EMULATED, PACKAGES, SHARED, run_in_guest

TIMEOUT_S = 3600.0
pytestmark = [*EMULATED, pytest.mark.timeout(TIMEOUT_S)]

SETTINGS = NetworkSettings(bytes(32))
VIRTUAL, SERVER, CLIENT = "10.130.31.250", "10.130.16.18", "10.130.16.19"
_ONE_HOST = f"""
modprobe br_netfilter
ip link add name br0 up type bridge
for name in router server client; do
    ip netns add $name
    ip link add name $name up master br0 type veth peer name eth0 netns $name
done
ip netns exec router sysctl net.ipv4.ip_forward=1 net.ipv4.conf.eth0.proxy_arp=1 \\
    net.ipv4.conf.all.send_redirects=0 net.ipv4.conf.eth0.send_redirects=0
ip -n router link set eth0 address {mac_address(SETTINGS.port)} up
ip -n router address add 10.130.16.17/28 dev eth0
ip -n router link add name tunnel up type dummy
ip -n router route add default dev tunnel
ip -n server address add {SERVER}/20 dev eth0; ip -n server link set eth0 up
ip -n client address add {CLIENT}/20 dev eth0; ip -n client link set eth0 up
ip netns exec router nft -f {SHARED}/router.nft
nft -f {SHARED}/host.nft
mkdir -p /run/www/cgi-bin
printf '#!/bin/sh\\necho; echo $REMOTE_ADDR\\n' >/run/www/cgi-bin/address; chmod +x /run/www/cgi-bin/address
ip netns exec server busybox httpd -p {SERVER}:80 -h /run/www
ask() {{ ip netns exec $1 busybox wget -qO- http://$2/cgi-bin/address >>{SHARED}/addresses; }}
for setting in 0 1; do
    sysctl net.bridge.bridge-nf-call-iptables=$setting
    ask client {VIRTUAL}; ask client {SERVER}; ask server {VIRTUAL}
done
"""
"""Builds a router and two containers, and records the addresses that the server sees."""


def test_the_contract_holds_with_the_wireguard_of_debians_kernel(tmp_path: Path) -> None:
    require_engines()
    require_packages(*PACKAGES)
    tests = f"{test_contract.__file__}::{test_contract.TestLinux.__name__}"
    command = [sys.executable, "-m", "pytest", "--verbose", "--color=no", f"--junit-xml={SHARED}/report.xml", tests]

    outcome = run_in_guest(DEBIAN_13, command, {"GARY_REQUIRE_ENGINES": "1"}, tmp_path, TIMEOUT_S)

    assert outcome.exit_code == 0, outcome.console
    cases = ElementTree.parse(tmp_path / "report.xml").iter("testcase")
    passed = {case.attrib["name"].partition("[")[0] for case in cases if case.find("skipped") is None}
    assert passed == {name for name in dir(test_contract.TestLinux) if name.startswith("test_")}, outcome.console
    assert "wireguard" in outcome.modules
    assert "tun" not in outcome.modules, "wireguard-go, which needs this module, must not have run"


def test_renewals_keep_a_connection_open_on_linux_6_1_and_the_fence_closes_on_time(tmp_path: Path) -> None:
    require_engines()
    require_packages(*PACKAGES)
    command = [sys.executable, "-m", lease_timing.__name__, f"{SHARED}/times.json"]

    outcome = run_in_guest(DEBIAN_12, command, {}, tmp_path, TIMEOUT_S)

    assert outcome.exit_code == 0, outcome.console
    assert outcome.release.startswith("6.1.")
    times = json.loads((tmp_path / "times.json").read_text())
    assert times["longest_gap"] <= 10, times
    assert times["last_fenced_s"] < times["latest_end_s"] + 0.02, times
    assert times["last_control_s"] > times["latest_end_s"] + 1, times


def test_a_server_sees_the_clients_address_on_linux_6_1(tmp_path: Path) -> None:
    require_engines()
    require_packages(*PACKAGES)
    networks = (replace(network(SHOP, 1), virtual=(VirtualAddress(VIRTUAL, (SERVER,)),)),)
    (tmp_path / "router.nft").write_text(ruleset(Wanted(networks)))
    (tmp_path / "host.nft").write_text(detour_rules(networks, networks, SETTINGS))

    outcome = run_in_guest(DEBIAN_12, ["sh", "-exc", _ONE_HOST], {}, tmp_path, TIMEOUT_S)

    assert outcome.exit_code == 0, outcome.console
    assert outcome.release.startswith("6.1.")
    assert (tmp_path / "addresses").read_text().split() == [CLIENT, CLIENT, VIRTUAL] * 2
