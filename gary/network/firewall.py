"""What a host's router lets pass, and where it sends what is meant for a virtual address: the text that ``nft`` reads.

All of it is replaced in one step, so no packet ever meets half of it. Connections that are open stay where they are.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from ipaddress import IPv4Address, IPv4Network, collapse_addresses
from itertools import product
from typing import Final

from gary.network.base import Ingress, PrivateNetwork, Wanted, router_of
from gary.network.devices import HOST_LEG, ingress_source

NAME_SERVICE_PORT: Final = 53

_FRAME: Final = """\
table ip gary {{
    map replicas {{ type ipv4_addr : mark; }}
}}
flush table ip gary
flush map ip gary replicas
table ip gary {{
    map replicas {{ type ipv4_addr : mark; {marks} }}
    set askers {{ type ipv4_addr; flags dynamic, timeout; timeout 1m; size 65535; }}
    chain arriving {{
        type nat hook prerouting priority dstnat; policy accept;
        {arriving}
    }}
    chain sending {{
        # What ``end_connections`` sends begins no flow: that would get another port, since its own is in use.
        type filter hook output priority raw; policy accept;
        tcp flags & (syn | ack) == syn notrack
    }}
    chain passing {{
        type filter hook forward priority filter; policy drop;
        {passing}
    }}
    chain leaving {{
        type nat hook postrouting priority srcnat; policy accept;
        {leaving}
    }}
    chain asking {{
        type filter hook input priority filter; policy drop;
        udp dport {port} update @askers {{ ip saddr limit rate over 5000/second burst 2048 packets }} counter drop
        ct state established,related accept
        iifname {host} meta l4proto tcp reject with tcp reset
        iifname {host} reject
        meta l4proto {{ tcp, udp }} th dport {port} accept
        icmp type echo-request accept
    }}
}}
"""


def ruleset(wanted: Wanted) -> str:
    """The whole firewall, to be read by ``nft -f``."""
    virtual = [address for network in wanted.networks for address in network.virtual]
    ingress = [port for network in wanted.networks for port in network.ingress]
    return _FRAME.format(
        marks=_marks(marked(wanted)),
        arriving=_rules(
            [
                *(f"ip daddr {one.address} {_choice(one.replicas)}" for one in virtual if one.replicas),
                *(f"{_asked(port)} {_choice(port.replicas)}:{port.port}" for port in ingress if port.replicas),
                *([f"iifname {HOST_LEG} redirect"] if ingress else []),  # to be refused
            ]
        ),
        passing=_rules(_passing(wanted, [address.address for address in virtual if not address.replicas])),
        leaving=_rules(_leaving(wanted.networks)),
        port=NAME_SERVICE_PORT,
        host=HOST_LEG,
    )


def marked(wanted: Wanted) -> frozenset[int]:
    """What the kernel notes at UDP flows to replicas that it has chosen, to find them again: the address itself."""
    chosen = [one.replicas for network in wanted.networks for one in network.virtual]
    chosen += [port.replicas for network in wanted.networks for port in network.ingress]
    return frozenset(int(IPv4Address(replica)) for replicas in chosen for replica in replicas)


def marks(listed: str) -> frozenset[int]:
    """The marks of the replicas that a firewall knows, from what ``nft -j list maps`` prints."""
    maps = (entry["map"] for entry in json.loads(listed)["nftables"] if "map" in entry)
    return frozenset(int(number) for found in maps for _, number in found.get("elem", ()))


def _rules(rules: Iterable[str]) -> str:
    return "\n        ".join(rules)


def _set(elements: Iterable[str]) -> str:
    return f"{{ {', '.join(elements)} }}"


def _marks(numbers: Iterable[int]) -> str:
    elements = [f"{IPv4Address(number)} : {number}" for number in sorted(numbers)]
    return f"elements = {_set(elements)}" if elements else ""


def _asked(port: Ingress) -> str:
    return f"iifname {HOST_LEG} ip saddr {ingress_source(port.host_port)} meta l4proto {port.protocol}"


def _choice(replicas: Sequence[str]) -> str:
    """Each new connection goes to one of the replicas, by chance."""
    first, *others = replicas
    if not others:
        return f"dnat to {first}"
    choices = _set(f"{number} : {replica}" for number, replica in enumerate(replicas))
    return f"dnat to numgen random mod {len(replicas)} map {choices}"


def _passing(wanted: Wanted, idle: Sequence[str]) -> list[str]:
    """Addresses of one network reach each other, and the host those that its ports lead to.

    Who asks for one that is lost or that nobody has hears so at once.
    """
    if not wanted.networks:
        return []
    pairs = _set(f"{network.addresses} . {network.addresses}" for network in wanted.networks)
    lost = [subnet for peer in wanted.peers if peer.is_lost for subnet in peer.subnets]
    held = [subnet for network in wanted.networks for subnet in network.subnets]
    held += [subnet for peer in wanted.peers for subnet in peer.subnets]
    gone = _set(_merged([*lost, *idle]))
    refusals = [f"ip daddr {gone} reject with tcp reset", f"ip daddr {gone} reject"] if lost or idle else []
    nobody = f"ip daddr != {_set(_merged(held))} reject with icmp type host-unreachable"
    answers = f"oifname {HOST_LEG} ct state established,related accept"
    strangers = f"iifname != {HOST_LEG} ip saddr . ip daddr != {pairs} drop"
    return [answers, strangers, *refusals, nobody, "accept"]


def _leaving(networks: Sequence[PrivateNetwork]) -> list[str]:
    """A replica on the host of whoever asks would answer past the router, from an address that nobody has asked.

    Who comes from outside the network, by a port of the host, gets the router's address in it.
    """
    rules = ["ct status dnat meta l4proto udp ct mark set ip daddr map @replicas"]
    rules += [
        f"ip saddr != {network.addresses} ip daddr {network.addresses} snat to {router_of(network.subnets[0])}"
        for network in networks
        if network.ingress
    ]
    own = [f"{one} . {other}" for network in networks for one, other in product(_merged(network.subnets), repeat=2)]
    return [*rules, f"ip saddr . ip daddr {_set(own)} masquerade"] if own else rules


def _merged(addresses: Iterable[str]) -> list[str]:
    """``nft`` refuses a set where one part is within another, and hosts may claim what they like."""
    return [str(subnet) for subnet in collapse_addresses(IPv4Network(address) for address in addresses)]
