"""Generates the router's nftables rules: network isolation, load balancing of virtual IPs, and NAT. No IO.

The rules are replaced atomically, so no packet sees a partial rule set. Open connections keep their replica.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator, Sequence
from itertools import product
from typing import Final

from gary.network.base import Ingress, PrivateNetwork, Wanted, gateway_of, router_of
from gary.network.connections.conntrack import ENDED_RULES
from gary.network.devices import DETOUR_MARK, HOST_VETH, ingress_source, router_veth
from gary.network.ip_ranges import is_within, merged, number_of, numbers_in

DNS_PORT: Final = 53
_DETOURED: Final = 1
"""The packet mark of a new flow whose replies the host's bridge sends to the router."""

_TEMPLATE: Final = """\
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
        ether saddr {detour_mark} meta mark set {detoured}
        {arriving}
    }}
    chain sending {{
        # A packet of ``tcp_probes`` begins no flow: that would get another port, since its own is in use.
        type filter hook output priority raw; policy accept;
        tcp flags & syn == syn tcp sequence 0 notrack
    }}
    chain passing {{
        type filter hook forward priority filter; policy drop;
        {forged}
        {passing}
    }}
    chain leaving {{
        type nat hook postrouting priority srcnat; policy accept;
        {leaving}
    }}
    chain asking {{
        type filter hook input priority filter; policy drop;
        {forged}
        udp dport {port} update @askers {{ ip saddr limit rate over 5000/second burst 2048 packets }} counter drop
        ct state established,related accept
        iifname {host} meta l4proto tcp reject with tcp reset
        iifname {host} reject
        meta l4proto {{ tcp, udp }} th dport {port} accept
        ct state new tcp flags & (syn | ack) == ack reject with tcp reset
        icmp type echo-request accept
    }}
}}
table ip direct {{
}}
flush table ip direct
table ip direct {{
    chain leaving {{
        type nat hook postrouting priority srcnat - 1; policy accept;
        ct status & dnat == 0 snat to ip saddr
    }}
}}
"""
"""The table ``direct`` exempts traffic to a container's own address from source NAT."""


def ruleset(wanted: Wanted) -> str:
    """Return the router's complete firewall rules as input for ``nft -f``."""
    virtual = [address for network in wanted.networks for address in network.virtual]
    ingress = [port for network in wanted.networks for port in network.ingress]
    return _TEMPLATE.format(
        marks=_marks(_balanced(wanted)),
        arriving=_rules(
            [
                *(f"ip daddr {vip.address} {_dnat_rule(vip.replicas)}" for vip in virtual if vip.replicas),
                *(
                    f"{_ingress_match(port)} {_dnat_rule(port.replicas)}:{port.port}"
                    for port in ingress
                    if port.replicas
                ),
                *([f"iifname {HOST_VETH} redirect"] if ingress else []),  # so that the input chain rejects it
            ]
        ),
        passing=_rules(_forward_rules(wanted, [address.address for address in virtual if not address.replicas])),
        leaving=_rules(_postrouting_rules(wanted.networks)),
        forged=_rules(
            f'iifname "{router_veth(network.id)}" ip saddr != {network.addresses} drop'
            for network in wanted.networks
            if network.is_isolated
        ),
        port=DNS_PORT,
        host=HOST_VETH,
        detour_mark=DETOUR_MARK,
        detoured=_DETOURED,
    )


def marked(wanted: Wanted) -> frozenset[int]:
    """Return the conntrack marks of all load-balanced replicas. A mark is the replica's IPv4 address as a number.

    The kernel puts it on UDP flows and on TCP connections that are not accepted yet, so that those to a removed replica
    can be deleted. Otherwise a retry, or a new connection from the same port, would go to that replica again.
    """
    return frozenset(map(number_of, _balanced(wanted)))


def _balanced(wanted: Wanted) -> set[str]:
    chosen = [vip.replicas for network in wanted.networks for vip in network.virtual]
    chosen += [port.replicas for network in wanted.networks for port in network.ingress]
    return {replica for replicas in chosen for replica in replicas}


def marks(listed: str) -> frozenset[int]:
    """Parse the replicas' conntrack marks from the output of ``nft -j list maps``."""
    maps = (entry["map"] for entry in json.loads(listed)["nftables"] if "map" in entry)
    return frozenset(int(number) for found in maps for _, number in found.get("elem", ()))


def _rules(rules: Iterable[str]) -> str:
    return "\n        ".join(rules)


def _set(elements: Iterable[str]) -> str:
    return f"{{ {', '.join(elements)} }}"


def _marks(replicas: Iterable[str]) -> str:
    elements = [f"{replica} : {number_of(replica)}" for replica in sorted(replicas, key=number_of)]
    return f"elements = {_set(elements)}" if elements else ""


def _ingress_match(port: Ingress) -> str:
    return f"iifname {HOST_VETH} ip saddr {ingress_source(port.host_port)} meta l4proto {port.protocol}"


def _dnat_rule(replicas: Sequence[str]) -> str:
    """Return the DNAT statement that sends each new connection to a random replica."""
    first, *others = replicas
    if not others:
        return f"dnat to {first}"
    choices = _set(f"{number} : {replica}" for number, replica in enumerate(replicas))
    return f"dnat to numgen random mod {len(replicas)} map {choices}"


def _forward_rules(wanted: Wanted, idle: Sequence[str]) -> list[str]:
    """Return the forwarding rules, which allow traffic within one network and from the host's published ports.

    Traffic to a host that is down, to an unassigned address or to a virtual IP without replicas (``idle``) is rejected
    immediately. Only the open TCP connections to a host that is awaited are not.
    """
    if not wanted.networks:
        return []
    pairs = _set(f"{network.addresses} . {network.addresses}" for network in wanted.networks)
    lost = [subnet for peer in wanted.peers if peer.is_lost for subnet in peer.subnets]
    assigned = [subnet for network in wanted.networks for subnet in network.subnets]
    assigned += [subnet for peer in wanted.peers for subnet in peer.subnets]
    gone = _set(merged([*lost, *idle]))
    refusals = [f"ip daddr {gone} reject with tcp reset", f"ip daddr {gone} reject"] if lost or idle else []
    if awaited := [subnet for peer in wanted.peers if peer.is_awaited for subnet in peer.subnets]:
        refusals.insert(0, f"ip daddr {_set(merged(awaited))} tcp flags & (syn | ack) != syn accept")
    unassigned = f"ip daddr != {_set(merged(assigned))} reject with icmp type host-unreachable"
    replies = f"oifname {HOST_VETH} ct state established,related accept"
    cross_network = f"iifname != {HOST_VETH} ip saddr . ip daddr != {pairs} drop"
    # Clients outside the cluster may never get the ICMP error that reports a lower MTU.
    clamp = "tcp flags & syn == syn tcp option maxseg size set rt mtu"
    clamping = [clamp] if any(peer.mtus for peer in wanted.peers) else []
    # Another router's probe accepts no connection, and must leave the mark of an ended one.
    unmarking = ["tcp flags & (syn | ack) == syn | ack tcp sequence != 0 ct mark set 0"] if _balanced(wanted) else []
    # The detour of this connection is gone. A direct reply would make the client reset it, so it waits for the repair.
    waiting = (
        f"ether saddr != {DETOUR_MARK} ct direction original ct status & (dnat | snat | confirmed) == dnat | confirmed "
        f"ip saddr . ip daddr {_local_pairs(wanted.networks)} drop"
    )
    separations = [cross_network, *_enclosure_rules(wanted)]
    return [ENDED_RULES, *unmarking, *clamping, replies, *separations, *refusals, unassigned, waiting, "accept"]


def _enclosure_rules(wanted: Wanted) -> Iterator[str]:
    """The forward hook sees the containers' own addresses: after DNAT, and before SNAT.

    They list what is allowed, because a container on another host may be newer than this host's knowledge.
    """
    for network in (each for each in wanted.networks if each.enclosures):
        remote = (subnet for peer in wanted.peers for subnet in peer.subnets if is_within(subnet, network.addresses))
        routers = map(router_of, (*network.subnets, *remote))
        allowed = _set(merged([*network.proxies, *routers, gateway_of(network.subnets[0])]))
        own = _set(f"{src} . {dst}" for group in network.enclosures for src, dst in product(merged(group), repeat=2))
        for near, far in (("saddr", "daddr"), ("daddr", "saddr")):
            match = f"ip {near} {_set(merged(network.enclosed))} ip {far} != {allowed} ip saddr . ip daddr != {own}"
            yield f"{match} reject with tcp reset"
            yield f"{match} reject"


def _postrouting_rules(networks: Sequence[PrivateNetwork]) -> list[str]:
    """Return the source NAT rules, for the flows whose replies would otherwise not pass through the router.

    A replica that reaches itself gets the virtual IP as its source. Traffic from a published host port, and local
    traffic without the detour, gets the router's address in the network.
    """
    rules = ["ct status dnat meta l4proto { tcp, udp } ct mark set ip daddr map @replicas"]
    rules += [
        f"ip saddr != {network.addresses} ip daddr {network.addresses} snat to {router_of(network.subnets[0])}"
        for network in networks
        if network.ingress
    ]
    if replicas := sorted({replica for network in networks for replica in _local_replicas(network)}):
        rules.append(
            f"ip saddr . ip daddr {_set(f'{each} . {each}' for each in replicas)} snat to ct original ip daddr"
        )
    if networks:
        rules.append(f"meta mark != {_DETOURED} ip saddr . ip daddr {_local_pairs(networks)} masquerade")
    return rules


def _local_replicas(network: PrivateNetwork) -> list[str]:
    subnets = [numbers_in(subnet) for subnet in network.subnets]
    replicas = (replica for vip in network.virtual for replica in vip.replicas)
    return [replica for replica in replicas if any(number_of(replica) in subnet for subnet in subnets)]


def _local_pairs(networks: Sequence[PrivateNetwork]) -> str:
    """Return the set of sources and destinations that are on the same bridge of this host."""
    return _set(f"{src} . {dst}" for network in networks for src, dst in product(merged(network.subnets), repeat=2))
