"""The devices, addresses and routes of a host's router: what they are called, which there ought to be, what differs."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Interface, IPv4Network
from typing import Any, Final

from gary.network.base import NetworkSettings, PrivateNetwork, Taken, network_at, router_of

_LEG_PREFIX: Final = "n-"
HOST_LEG: Final = f"{_LEG_PREFIX}host"
"""The router's end of the cable to the host itself."""
_INGRESS_SOURCES: Final = IPv4Network("240.0.0.0/16")
"""Reserved (RFC 1112), and seen only on the cable."""
_ETHERNET_MTU: Final = 1500
_PREFIX_MIN: Final = 9
"""10.0.0.0/8 is as good as a default route: where it leads, nobody has all of it."""


def port(network_id: str, tunnel_port: int) -> str:
    """The end of the router's leg that is plugged into the bridge, where other agents of this host have theirs, too."""
    return f"r{tunnel_port:04x}-{network_id}"


def hardware(tunnel_port: int) -> str:
    """The address of a router's legs. It never changes: containers remember it, and would not hear of another one for
    20 s.
    """
    return f"02:67:61:72:{tunnel_port >> 8:02x}:{tunnel_port & 0xFF:02x}"


def leg(network_id: str) -> str:
    """The end of it that is the router's own."""
    return f"{_LEG_PREFIX}{network_id}"


def ingress_source(host_port: int) -> IPv4Address:
    """The address from which the router gets what was sent to this port of the host."""
    return _INGRESS_SOURCES[host_port]


def leg_mtu(tunnel_mtu: int) -> int:
    """A bridge drops without a word what a port does not take; the router says that it is too large, or divides it."""
    return max(_ETHERNET_MTU, tunnel_mtu)


@dataclass(frozen=True, slots=True)
class Devices:
    """What a router has, in the words of ``ip``. ``links``: names; ``running``: the settings of those that are up."""

    links: frozenset[str] = frozenset()
    running: frozenset[str] = frozenset()
    addresses: frozenset[str] = frozenset()
    routes: frozenset[str] = frozenset()

    @property
    def legs(self) -> frozenset[str]:
        return frozenset(name for name in self.links if name.startswith(_LEG_PREFIX))


def wanted_devices(networks: Sequence[PrivateNetwork], tunnel: str, mtu: int, to_host: IPv4Interface) -> Devices:
    """What there ought to be. Whatever is on no leg is behind the tunnel, which knows each peer's addresses.

    ``to_host``: the router's address on the cable to the host, if that is needed. A leg takes larger packets than
    containers do, so the routes to them have the tunnel's MTU, which is theirs.
    """
    has_ingress = any(network.ingress for network in networks)
    mtus = {tunnel: mtu, **{leg(network.id): leg_mtu(mtu) for network in networks}}
    mtus |= {HOST_LEG: leg_mtu(mtu)} if has_ingress else {}
    own = [(network, subnet) for network in networks for subnet in network.subnets]
    over_cable = [
        f"{to_host.network} dev {HOST_LEG} src {to_host.ip}",
        f"{_INGRESS_SOURCES} dev {HOST_LEG} via {to_host.network[0]}",
    ]
    return Devices(
        links=frozenset(mtus),
        running=frozenset(f"dev {name} mtu {mtu}" for name, mtu in mtus.items()),
        addresses=frozenset(
            [
                *([f"{to_host} dev {HOST_LEG}"] if has_ingress else []),
                *(f"{router_of(network.subnets[0])}/32 dev {leg(network.id)}" for network in networks),
            ]
        ),
        routes=frozenset(
            [
                f"default dev {tunnel}",
                *(over_cable if has_ingress else []),
                *(
                    f"{subnet} dev {leg(network.id)} src {router_of(network.subnets[0])} mtu lock {mtu}"
                    for network, subnet in own
                ),
            ]
        ),
    )


def present_devices(listed_addresses: str, listed_routes: str) -> Devices:
    """Read what ``ip -json address`` and ``ip -json route`` print."""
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
    """Older kernels forward by a route's MTU only if it is locked. The listing does not say whether it is."""
    found = {**listed, **next(iter(listed.get("metrics", ())), {})}
    words = {"dev": "dev", "gateway": "via", "prefsrc": "src", "mtu": "mtu lock"}
    return " ".join([found["dst"], *(f"{word} {found[key]}" for key, word in words.items() if key in found)])


def taken(listed_routes: str) -> list[Taken]:
    """The addresses that a host has routes to, from what ``ip -json route`` prints, without very wide ones."""
    routes = [route for route in json.loads(listed_routes) if route["dst"] != "default" and ":" not in route["dst"]]
    found = [Taken(IPv4Network(route["dst"]), network_at(route.get("dev", ""))) for route in routes]
    return [one for one in found if one.addresses.prefixlen >= _PREFIX_MIN]


def new_leg(network_id: str, settings: NetworkSettings) -> str:
    """The line that makes a leg, for ``ip -batch`` in the host's own namespace."""
    mtu = leg_mtu(settings.mtu)
    return (
        f"link add name {port(network_id, settings.port)} mtu {mtu} type veth "
        f"peer name {leg(network_id)} address {hardware(settings.port)} mtu {mtu} netns {settings.namespace}"
    )


def new_cable(device: str, settings: NetworkSettings) -> str:
    """The line that makes the cable between the host, where it is ``device``, and the router."""
    mtu = leg_mtu(settings.mtu)
    return f"link add name {device} mtu {mtu} type veth peer name {HOST_LEG} mtu {mtu} netns {settings.namespace}"


def changes(present: Devices, wanted: Devices) -> list[str]:
    """The lines that make one of the other, for ``ip -batch`` in the router. All links that are wanted are there.

    Routes go before the addresses that they start from, and come after them and after the links. A link that is up has
    all its settings. One of them: to answer for others at once, without the delay that is meant for busy routers.
    """
    idle = sorted(wanted.running - present.running)
    superfluous = present.legs - wanted.links
    replaced = {route.split()[0] for route in wanted.routes - present.routes}
    unwanted = [route for route in present.routes - wanted.routes if route.split()[0] not in replaced]
    staying = [route for route in unwanted if route.split()[2] not in superfluous]
    strange = [address for address in present.addresses - wanted.addresses if address.split()[2] not in superfluous]
    return [
        *(f"link delete dev {name}" for name in sorted(superfluous)),
        *(f"route delete {route}" for route in sorted(staying)),
        *(f"address delete {address}" for address in sorted(strange)),
        *(f"address add {address}" for address in sorted(wanted.addresses - present.addresses)),
        *(f"ntable change name arp_cache dev {link.split()[1]} proxy_delay 0" for link in idle),
        *(f"link set {link} up" for link in idle),
        *(f"route replace {route}" for route in sorted(wanted.routes - present.routes)),
    ]
