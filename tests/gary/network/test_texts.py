"""Tests the input generated for ``nft``, ``ip`` and ``wg``, the parsing of their output, and validation."""

from __future__ import annotations

import json
import socket
import string
from dataclasses import replace
from ipaddress import IPv4Interface, IPv4Network
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gary.network.base import (
    Client,
    Ingress,
    NetworkFailed,
    NetworkSettings,
    Peer,
    PrivateNetwork,
    Taken,
    VirtualAddress,
    Wanted,
    load_network,
)
from gary.network.checks import checked
from gary.network.connections.conntrack import ENDED_RULES
from gary.network.devices import DETOUR_MARK, Devices, changes, present_devices, taken, wanted_devices
from gary.network.firewall import fragments
from gary.network.firewall.load_balancing_and_isolation import marked, marks, ruleset
from gary.network.linux import LinuxNetwork
from gary.network.local_agents import rules as neighbour_rules
from gary.network.local_agents import with_local_peers
from gary.network.namespace import Namespace
from gary.network.system_tools import run
from gary.network.testing import BLOG, SHOP, container, network, part
from gary.network.tunnel.wireguard import Tunnel, configuration, connected, key_text

PEER = Peer(bytes(range(32)), "192.0.2.1:51820", (part(SHOP, 2), part(BLOG, 2)))


def rules(wanted: Wanted, chain: str) -> list[str]:
    """Return the rules of a chain, without its hook line."""
    text = ruleset(wanted).partition(f"chain {chain} {{")[2].partition("\n    }")[0]
    return [line.strip() for line in text.splitlines() if line.strip() and "hook" not in line]


def test_only_addresses_of_one_network_reach_each_other() -> None:
    assert rules(Wanted((network(SHOP, 1), network(BLOG, 1)), (PEER,)), "passing") == [
        ENDED_RULES,
        "oifname n-host ct state established,related accept",
        f"iifname != n-host ip saddr . ip daddr != {{ {SHOP} . {SHOP}, {BLOG} . {BLOG} }} drop",
        "ip daddr != { 10.130.16.16/28, 10.130.16.32/28, 10.130.32.16/28, 10.130.32.32/28 } "
        "reject with icmp type host-unreachable",
        f"ether saddr != {DETOUR_MARK} ct direction original ct status & (dnat | snat | confirmed) == dnat | confirmed "
        "ip saddr . ip daddr { 10.130.16.16/28 . 10.130.16.16/28, 10.130.32.16/28 . 10.130.32.16/28 } drop",
        "accept",
    ]
    assert rules(Wanted(), "passing") == []


def test_traffic_to_lost_hosts_and_to_services_without_replicas_is_rejected() -> None:
    idle = replace(network(SHOP, 1), virtual=(VirtualAddress("10.130.31.250", ()),))
    refusal = "ip daddr { 10.130.16.32/28, 10.130.31.250/32, 10.130.32.32/28 } reject"
    passing = rules(Wanted((idle,), (replace(PEER, is_lost=True),)), "passing")
    assert passing[3:5] == [f"{refusal} with tcp reset", refusal]


def test_claims_that_overlap_do_not_break_the_firewall() -> None:
    greedy = replace(PEER, subnets=(part(SHOP, 2), "10.130.16.0/25"), is_lost=True)
    passing = rules(Wanted((network(SHOP, 1),), (PEER, greedy)), "passing")
    assert passing[3] == "ip daddr { 10.130.16.0/25 } reject with tcp reset"
    assert passing[5].startswith("ip daddr != { 10.130.16.0/25, 10.130.32.32/28 } reject")


def test_a_virtual_address_leads_to_each_replica() -> None:
    replicas = container(SHOP, 1), container(SHOP, 2)
    both = VirtualAddress("10.130.31.250", replicas), VirtualAddress("10.130.31.251", replicas[:1])
    wanted = Wanted((replace(network(SHOP, 1), virtual=both),))
    assert rules(wanted, "arriving")[1:] == [
        "ip daddr 10.130.31.250 dnat to numgen random mod 2 map { 0 : 10.130.16.18, 1 : 10.130.16.34 }",
        "ip daddr 10.130.31.251 dnat to 10.130.16.18",
    ]
    listed = {"nftables": [{"metainfo": {}}, {"map": {"elem": [["10.130.16.18", mark] for mark in marked(wanted)]}}]}
    assert marks(json.dumps(listed)) == marked(wanted) != frozenset()
    assert marks('{"nftables": [{"metainfo": {}}, {"map": {"name": "replicas"}}]}') == frozenset()


async def test_programs_that_are_missing_are_named(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    missing = " ".join(await LinuxNetwork(NetworkSettings(bytes(32))).obstacles())
    for package in ("iproute2", "nftables", "wireguard-tools"):
        assert f"apt install {package}" in missing
    with pytest.raises(NetworkFailed, match="nft is not installed"):
        await run("nft")


async def test_a_program_that_fails_or_takes_too_long_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(NetworkFailed, match=r"cat /missing: cat: /missing: No such file"):
        await run("cat", "/missing")
    assert await run("cat", stdin="said") == "said"
    monkeypatch.setattr("gary.network.system_tools.TIMEOUT_S", 0.01)
    with pytest.raises(NetworkFailed, match=r"sleep 60 timed out after 0\.01 s"):
        await run("sleep", "60")


def test_a_network_that_is_not_installed_is_named() -> None:
    with pytest.raises(NetworkFailed, match="unknown network driver 'no-such'; installed: "):
        load_network("no-such")


TO_HOST = IPv4Interface("198.18.0.1/31")
WANTED = wanted_devices([network(SHOP, 1)], "gary0", 1420, TO_HOST)


def test_a_correctly_configured_router_is_left_alone() -> None:
    assert changes(WANTED, WANTED) == []


def test_only_what_differs_is_changed() -> None:
    both = wanted_devices([network(SHOP, 1), network(BLOG, 1)], "gary0", 1420, TO_HOST)
    assert changes(both, WANTED) == ["link delete dev n-0000b109"]
    assert changes(replace(WANTED, routes=frozenset(["default dev gary0", "10.0.0.0/28 dev n-00005409"])), WANTED) == [
        "route delete 10.0.0.0/28 dev n-00005409",
        "route replace 10.130.16.16/28 dev n-00005409 src 10.130.16.17 mtu lock 1420",
    ]
    moved = replace(network(SHOP, 1), addresses=BLOG, subnets=(part(BLOG, 1),))
    assert changes(WANTED, wanted_devices([moved], "gary0", 1420, TO_HOST)) == [
        "route delete 10.130.16.16/28 dev n-00005409 src 10.130.16.17 mtu lock 1420",
        "address delete 10.130.16.17/32 dev n-00005409",
        "address add 10.130.32.17/32 dev n-00005409",
        "route replace 10.130.32.16/28 dev n-00005409 src 10.130.32.17 mtu lock 1420",
    ]


def test_a_route_without_an_mtu_is_replaced_in_one_step() -> None:
    route = "10.130.16.16/28 dev n-00005409 src 10.130.16.17"
    present = replace(WANTED, routes=frozenset(["default dev gary0", route]))
    assert changes(present, WANTED) == [f"route replace {route} mtu lock 1420"]


def test_devices_are_read() -> None:
    address = {"family": "inet", "local": "10.130.16.17", "prefixlen": 32}
    links = [
        {"ifname": "lo", "flags": ["LOOPBACK"], "mtu": 65536, "addr_info": []},
        {"ifname": "n-00005409", "flags": ["UP"], "mtu": 1500, "addr_info": [address, {"family": "inet6"}]},
        {"ifname": "gary0", "flags": ["POINTOPOINT"], "mtu": 1420, "addr_info": []},
    ]
    routes = [
        {"dst": "default", "dev": "gary0"},
        {"dst": "10.130.16.16/28", "dev": "n-00005409", "prefsrc": "10.130.16.17", "metrics": [{"mtu": 1420}]},
    ]
    present = present_devices(json.dumps(links), json.dumps(routes))
    assert present == replace(WANTED, running=frozenset(["dev n-00005409 mtu 1500"]))
    assert present_devices("[]", "[]") == Devices()


def test_subnets_of_other_agents_on_the_host_bypass_the_tunnel() -> None:
    neighbour = Peer(bytes(32), "192.0.2.9:51821", (part(BLOG, 3), part(SHOP, 3)))
    wanted = Wanted((network(SHOP, 1),), (PEER, neighbour))
    merged = with_local_peers(wanted, [neighbour])
    assert merged == Wanted((replace(network(SHOP, 1), subnets=(part(SHOP, 1), part(SHOP, 3))),), (PEER,))
    only_for_itself = "arp saddr ip { 10.130.16.48/28, 10.130.32.48/28 } arp daddr ip != { 10.130.16.17 } drop"
    assert only_for_itself in neighbour_rules(merged, [neighbour])
    assert with_local_peers(wanted, []) == wanted
    assert "drop" not in neighbour_rules(wanted, [])


def test_default_and_very_broad_routes_do_not_count_as_taken() -> None:
    routes = [("default", "eth0"), ("10.0.0.0/8", "wg0"), ("10.130.0.0/16", "wg0"), ("fd00::/64", "eth0")]
    routes += [("10.130.16.0/20", "gary-00005409"), ("10.131.0.1", "gary-51820h")]
    assert taken(json.dumps([{"dst": target, "dev": device} for target, device in routes])) == [
        Taken(IPv4Network("10.130.0.0/16")),
        Taken(IPv4Network("10.130.16.0/20"), "00005409"),
        Taken(IPv4Network("10.131.0.1")),
    ]


def test_a_connected_peer_keeps_the_endpoint_that_wireguard_knows() -> None:
    settings, key = NetworkSettings(bytes(32)), key_text(PEER.key)
    rows = [
        [name, "(none)", PEER.endpoint, "(none)", at_s, "0", "0", "25"] for name, at_s in ((key, "1000"), ("b=", "0"))
    ]
    assert connected(rows, now_s=1100) == {key}
    assert connected(rows, now_s=1200) == frozenset()
    assert configuration(settings, [PEER], ()).splitlines() == [
        "[Interface]",
        f"PrivateKey = {key_text(bytes(32))}",
        "ListenPort = 51820",
        "[Peer]",
        f"PublicKey = {key}",
        "AllowedIPs = 10.130.16.32/28, 10.130.32.32/28",
        "PersistentKeepalive = 25",
        "Endpoint = 192.0.2.1:51820",
    ]
    assert "Endpoint" not in configuration(settings, [PEER], {key})


@pytest.mark.parametrize(
    "bad",
    [
        replace(PEER, endpoint="db:51820"),
        replace(PEER, endpoint="192.0.2.1:0"),
        replace(PEER, endpoint="192.0.2.256:1"),
        replace(PEER, subnets=()),
        replace(PEER, subnets=("10.0.0.1/28",)),
        replace(network(SHOP, 1), id=network(BLOG, 1).id),
        replace(network(BLOG, 1), id="00000000"),
        replace(network(SHOP, 1), subnets=()),
        replace(network(SHOP, 1), subnets=(part(BLOG, 1),)),
        replace(network(SHOP, 1), subnets=("10.130.16.16/31",)),
        replace(network(SHOP, 1), names=(("db", (container(BLOG, 1),)),)),
        replace(network(SHOP, 1), virtual=(VirtualAddress("10.130.31.250", ("x",)),)),
        replace(network(SHOP, 1), ingress=(Ingress(80, "sctp", 80, ()),)),
        replace(network(SHOP, 1), ingress=(Ingress(80, "tcp", 65536, ()),)),
        replace(network(SHOP, 1), ingress=(Ingress(80, "tcp", 80, (container(BLOG, 1),)),)),
        replace(network(SHOP, 1), clients=(Client(container(BLOG, 1)),)),
        replace(network(SHOP, 1), clients=(Client(container(SHOP, 1), names=(("db", ("x",)),)),)),
        replace(network(SHOP, 1), clients=(Client(container(SHOP, 1), resolvers=("dns.example.com",)),)),
    ],
)
def test_invalid_peers_and_networks_are_ignored(bad: Peer | PrivateNetwork) -> None:
    good = Wanted((network(BLOG, 1),), (PEER, replace(PEER, endpoint="[2001:db8::1]:51820")))
    assert checked(good) == (good, [])
    if isinstance(bad, Peer):
        valid, faults = checked(replace(good, peers=(*good.peers, bad)))
    else:
        valid, faults = checked(replace(good, networks=(*good.networks, bad)))
    assert (valid, len(faults)) == (good, 1)


def test_a_host_port_goes_to_the_first_service_that_publishes_it() -> None:
    first, second = Ingress(80, "tcp", 8080, ()), Ingress(80, "tcp", 8081, ())
    wanted = Wanted((replace(network(SHOP, 1), ingress=(first,)), replace(network(BLOG, 1), ingress=(second,))))
    valid, faults = checked(wanted)
    assert [network.ingress for network in valid.networks] == [(first,), ()]
    assert faults == ["TCP port 80 is already published by another service"]


TEXT = st.one_of(st.text(max_size=20), st.from_regex(r"10\.130\.16\.[0-9]{1,3}(/[0-9]{2})?\s?"))


@given(TEXT, TEXT, TEXT, TEXT)
def test_input_from_other_nodes_cannot_inject_commands(id: str, addresses: str, subnet: str, virtual: str) -> None:
    untrusted = PrivateNetwork(id, addresses, (subnet,), virtual=(VirtualAddress(virtual, (virtual,)),))
    valid, _ = checked(
        Wanted((untrusted, replace(network(SHOP, 1), virtual=untrusted.virtual)), (replace(PEER, subnets=(subnet,)),))
    )
    for network_ in valid.networks:
        words = {network_.id, network_.addresses, *network_.subnets, *(address.address for address in network_.virtual)}
        assert not set("".join(words)) - set(string.hexdigits + "./")
    assert not set("".join(subnet for peer in valid.peers for subnet in peer.subnets)) - set(string.digits + "./")


async def test_a_port_that_another_program_has_is_an_obstacle() -> None:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as other:
        other.bind(("127.0.0.1", 0))
        settings = NetworkSettings(bytes(32), other.getsockname()[1], namespace="gary-test-port")
        (obstacle,) = await Tunnel(settings, Namespace(settings.namespace)).obstacles()
    assert obstacle == f"UDP port {settings.port} is already in use: choose another network_port"


def test_the_fragment_rules_change_when_a_device_is_recreated_so_that_they_are_loaded_again() -> None:
    addresses = [{"family": "inet", "local": "192.0.2.1"}]
    link = {"ifname": "tun0", "mtu": 1500, "flags": ["UP"], "addr_info": addresses}
    first, second = (fragments.rules("gary", 1420, json.dumps([link | {"ifindex": index}])) for index in (7, 8))
    assert '"tun0"' in first
    assert first != second


def test_the_rules_for_fragments_keep_no_address_of_a_private_network() -> None:
    links = [
        {"ifindex": 2, "ifname": name, "mtu": 1500, "flags": [], "addr_info": [{"family": "inet", "local": address}]}
        for name, address in (("eth0", "192.0.2.1"), ("gary-0123abcd", "10.145.48.32"))
    ]
    assert "ip daddr { 192.0.2.1 } goto large" in fragments.rules("gary", 1420, json.dumps(links))
