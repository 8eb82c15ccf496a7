"""Computes the router's network devices, addresses and routes, and the ``ip`` commands that set them up. No IO."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from ipaddress import IPv4Address, IPv4Interface, IPv4Network
from typing import Any, Final

from gary.network.base import NetworkSettings, PrivateNetwork, Taken, Wanted, network_at, router_of

_VETH_PREFIX: Final = "n-"
HOST_VETH: Final = f"{_VETH_PREFIX}host"
"""The name of the router's end of the veth pair to the host, which carries traffic from published ports."""
DETOUR_MARK: Final = "02:67:61:72:00:00"
"""The source MAC address of a frame whose replies will pass through the router; see ``firewall.local_detour``."""
_INGRESS_SOURCES: Final = IPv4Network("240.0.0.0/16")
"""Source addresses that encode a published port. They are reserved (RFC 1112) and used only between host and router."""
_ETHERNET_MTU: Final = 1500
_PREFIX_MIN: Final = 9
"""Routes with a shorter prefix are ignored. A route such as 10.0.0.0/8 is a catch-all, not a range in use."""


def port(network_id: str, tunnel_port: int) -> str:
    """Return the name of the bridge's end of the veth pair between the router and a network's bridge.

    The name includes the tunnel port, because other agents on this host attach their routers to the same bridge.
    """
    return f"r{tunnel_port:04x}-{network_id}"


def mac_address(tunnel_port: int) -> str:
    """Return the MAC address of the router's veth devices.

    It never changes, because containers would keep the old address in their ARP caches for 20 s.
    """
    return f"02:67:61:72:{tunnel_port >> 8:02x}:{tunnel_port & 0xFF:02x}"


def router_veth(network_id: str) -> str:
    """Return the name of the router's end of the veth pair between the router and a network's bridge."""
    return f"{_VETH_PREFIX}{network_id}"


def ingress_source(host_port: int) -> IPv4Address:
    """Return the source address that encodes a published host port on traffic from the host to the router."""
    return _INGRESS_SOURCES[host_port]


def _veth_mtu(tunnel_mtu: int) -> int:
    """Return the MTU of the router's veth devices, which is at least 1500.

    A bridge silently drops packets that exceed a port's MTU. The router instead fragments them or sends an ICMP error.
    """
    return max(_ETHERNET_MTU, tunnel_mtu)


@dataclass(frozen=True, slots=True)
class Devices:
    """The router's devices, addresses and routes, in the syntax of the ``ip`` command.

    ``links`` has the device names. ``running`` has the settings of the devices that are up.
    """

    links: frozenset[str] = frozenset()
    running: frozenset[str] = frozenset()
    addresses: frozenset[str] = frozenset()
    routes: frozenset[str] = frozenset()

    @property
    def veths(self) -> frozenset[str]:
        return frozenset(name for name in self.links if name.startswith(_VETH_PREFIX))


def wanted_devices(networks: Sequence[PrivateNetwork], tunnel: str, mtu: int, to_host: IPv4Interface) -> Devices:
    """Return the devices, addresses and routes that the router should have. The default route is the tunnel.

    ``to_host`` is the router's address on the veth pair to the host, which exists only if ports are published. The veth
    devices accept larger packets than containers do, so routes to containers are limited to the tunnel's MTU.
    """
    has_ingress = any(network.ingress for network in networks)
    mtus = {tunnel: mtu, **{router_veth(network.id): _veth_mtu(mtu) for network in networks}}
    mtus |= {HOST_VETH: _veth_mtu(mtu)} if has_ingress else {}
    own = [(network, subnet) for network in networks for subnet in network.subnets]
    host_routes = [
        f"{to_host.network} dev {HOST_VETH} src {to_host.ip}",
        f"{_INGRESS_SOURCES} dev {HOST_VETH} via {to_host.network[0]}",
    ]
    return Devices(
        links=frozenset(mtus),
        running=frozenset(f"dev {name} mtu {mtu}" for name, mtu in mtus.items()),
        addresses=frozenset(
            [
                *([f"{to_host} dev {HOST_VETH}"] if has_ingress else []),
                *(f"{router_of(network.subnets[0])}/32 dev {router_veth(network.id)}" for network in networks),
            ]
        ),
        routes=frozenset(
            [
                f"default dev {tunnel}",
                *(host_routes if has_ingress else []),
                *(
                    f"{subnet} dev {router_veth(network.id)} src {router_of(network.subnets[0])} mtu lock {mtu}"
                    for network, subnet in own
                ),
            ]
        ),
    )


def with_paths(devices: Devices, wanted: Wanted, tunnel: str, mtu: int) -> Devices:
    """Return ``devices`` plus this host's probe address, and a route for each subnet whose path has a lower MTU."""
    addresses = {f"{wanted.probe_address}/32 dev {tunnel}"} if wanted.probe_address else set()
    routes = {f"{to} dev {tunnel} mtu lock {size}" for peer in wanted.peers for to, size in peer.mtus if size < mtu}
    return replace(devices, addresses=devices.addresses | addresses, routes=devices.routes | routes)


def present_devices(listed_addresses: str, listed_routes: str) -> Devices:
    """Parse the router's current state from the output of ``ip -json address`` and ``ip -json route``."""
    links = [link for link in json.loads(listed_addresses) if link["ifname"] != "lo"]
    routes = json.loads(listed_routes)
    return Devices(
        links=frozenset(link["ifname"] for link in links),
        running=frozenset(f"dev {link['ifname']} mtu {link['mtu']}" for link in links if "UP" in link["flags"]),
        addresses=frozenset(
            f"{address['local']}/{address['prefixlen']} dev {link['ifname']}"
            for link in links
            for address in link["addr_info"]
            if address["family"] == "inet"
        ),
        routes=frozenset(map(_route, routes)),
    )


def _route(listed: Mapping[str, Any]) -> str:
    """Convert a route from ``ip -json route`` to the argument syntax of ``ip route``.

    An MTU is assumed to be locked, which the JSON does not show. Older kernels use only a locked MTU when forwarding.
    """
    found = {**listed, **next(iter(listed.get("metrics", ())), {})}
    keywords = {"dev": "dev", "gateway": "via", "prefsrc": "src", "mtu": "mtu lock"}
    return " ".join([found["dst"], *(f"{word} {found[key]}" for key, word in keywords.items() if key in found)])


def taken(listed_routes: str) -> list[Taken]:
    """Parse the IPv4 ranges that a host has routes to from ``ip -json route``, omitting /8 and wider routes."""
    routes = [route for route in json.loads(listed_routes) if route["dst"] != "default" and ":" not in route["dst"]]
    found = [Taken(IPv4Network(route["dst"]), network_at(route.get("dev", ""))) for route in routes]
    return [entry for entry in found if entry.addresses.prefixlen >= _PREFIX_MIN]


def add_bridge_veth(network_id: str, settings: NetworkSettings) -> str:
    """Return the ``ip -batch`` line, run on the host, that creates the veth pair between the router and a bridge."""
    mtu = _veth_mtu(settings.mtu)
    return (
        f"link add name {port(network_id, settings.port)} mtu {mtu} type veth "
        f"peer name {router_veth(network_id)} address {mac_address(settings.port)} mtu {mtu} netns {settings.namespace}"
    )


def add_host_veth(device: str, settings: NetworkSettings) -> str:
    """Return the ``ip -batch`` line that creates the veth pair between the host (named ``device``) and the router."""
    mtu = _veth_mtu(settings.mtu)
    return f"link add name {device} mtu {mtu} type veth peer name {HOST_VETH} mtu {mtu} netns {settings.namespace}"


def changes(present: Devices, wanted: Devices) -> list[str]:
    """Return the ``ip -batch`` lines that change the router from the ``present`` to the ``wanted`` state.

    All wanted links must already exist. Routes are deleted before their source addresses, and added after addresses and
    links. A link is set up only after its settings are applied. One of them disables the proxy ARP delay, which is
    meant for busy routers.
    """
    down = sorted(wanted.running - present.running)
    superfluous = present.veths - wanted.links
    replaced = {route.split()[0] for route in wanted.routes - present.routes}
    unwanted = [route for route in present.routes - wanted.routes if route.split()[0] not in replaced]
    staying = [route for route in unwanted if route.split()[2] not in superfluous]
    stale = [address for address in present.addresses - wanted.addresses if address.split()[2] not in superfluous]
    return [
        *(f"link delete dev {name}" for name in sorted(superfluous)),
        *(f"route delete {route}" for route in sorted(staying)),
        *(f"address delete {address}" for address in sorted(stale)),
        *(f"address add {address}" for address in sorted(wanted.addresses - present.addresses)),
        *(f"ntable change name arp_cache dev {link.split()[1]} proxy_delay 0" for link in down),
        *(f"link set {link} up" for link in down),
        *(f"route replace {route}" for route in sorted(wanted.routes - present.routes)),
    ]
