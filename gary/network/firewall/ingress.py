"""Publishes ingress ports: the host forwards their traffic to its router, which load-balances over the replicas.

The traffic uses a veth pair between host and router, because Docker blocks it on its bridges. The host applies NAT
twice:

1. Before the ``FORWARD`` chain, the destination becomes a private address and the container's port. Rules in
   ``DOCKER-USER`` see the same for Docker's published ports, and ufw-docker's rules block only private addresses.
2. After that chain, the source becomes an address that encodes the published port. The router identifies the service by
   it, because several services may have the same container port.
"""

from __future__ import annotations

import asyncio
import errno
import logging
import socket
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from ipaddress import IPv4Address, IPv4Interface, IPv4Network
from pathlib import Path
from typing import Final

from gary.network.base import NetworkFailed, NetworkSettings, PrivateNetwork, bridge
from gary.network.connections.conntrack import delete_misdirected_flows
from gary.network.devices import ingress_source
from gary.network.firewall.firewall_watch import FirewallWatch
from gary.network.firewall.forwarding import Forwarding, forward
from gary.network.firewall.ipv6_proxy import HostPort, Ipv6Proxies
from gary.network.system_tools import ip, run, table_removal

_log = logging.getLogger(__name__)

_VETH_ADDRESSES: Final = IPv4Network("198.18.0.0/15")
"""Addresses for the veth pair between host and router, two per tunnel port. RFC 2544 reserves them, so they are unused.
"""
_DESTINATIONS: Final = IPv4Network("10.127.0.0/16")
"""DNAT targets for ingress traffic, one per tunnel port. The range is just below the default ``network_range``."""
_KINDS: Final = {"tcp": socket.SOCK_STREAM, "udp": socket.SOCK_DGRAM}
_TCP_HEADERS_BYTES: Final = 40
_SETTLE_S: Final = 0.5
"""Delay before restoring rules after a firewall change, so that a reload's burst of changes causes one repair."""

_RULES: Final = """\
table ip {table} {{
    chain arriving {{
        type nat hook prerouting priority -100; policy accept;
        {destinations}
    }}
    chain own {{
        type nat hook output priority -100; policy accept;
        {destinations}
    }}
    chain answering {{
        # A replica may offer larger segments than the route to it takes, and the host does not learn of that limit.
        type filter hook prerouting priority filter; policy accept;
        iifname "{device}" tcp flags & syn == syn tcp option maxseg size > {mss} tcp option maxseg size set {mss}
    }}
    chain passing {{
        type filter hook forward priority filter; policy accept;
        oifname "{device}" ct status dnat accept
        oifname "{device}" drop
    }}
    chain leaving {{
        type nat hook postrouting priority 99; policy accept;
        {sources}
    }}
}}
"""


class PortsTaken(NetworkFailed):
    """Other programs use some of the ingress ports. The rest of the host's network works."""


def destination_of(settings: NetworkSettings) -> IPv4Address:
    """Return the address to which the host routes ingress traffic."""
    return _DESTINATIONS[settings.port]


class HostIngress:
    """Manages the host's NAT and firewall rules for ingress ports, which are load-balanced published ports.

    ``device`` is the host's end of the veth pair to the router. ``host`` and ``router`` are the addresses of its two
    ends.
    """

    def __init__(self, settings: NetworkSettings) -> None:
        self.device = f"{settings.namespace}h"
        self.host, self.router = (
            IPv4Interface(f"{_VETH_ADDRESSES[2 * settings.port + end]}/{_VETH_ADDRESSES.max_prefixlen - 1}")
            for end in (0, 1)
        )
        self._destination = destination_of(settings)
        self._mtu = settings.mtu
        self._table = settings.namespace
        self._reserved: dict[HostPort, socket.socket] = {}
        self._proxies = Ipv6Proxies(str(self.host.ip))
        self._targets: Mapping[HostPort, int] = {}
        """The container port for each published host port."""
        self._bridges: Sequence[str] = ()
        self._written = "", ""
        """The nftables rules that were last written, and the output of ``nft list`` right after that."""
        self._watching: tuple[FirewallWatch, asyncio.Task[None]] | None = None
        self._lock = asyncio.Lock()
        self._is_clean = False
        """Whether the host is known to have no ingress rules or proxies, including those of an earlier agent."""

    async def publish(self, networks: Sequence[PrivateNetwork]) -> None:
        """Publish exactly the ingress ports of these networks, and restore their rules whenever the firewall changes.

        The veth pair to the router must already exist. Raises ``NetworkFailed``.
        """
        targets = {(port.protocol, port.host_port): port.port for network in networks for port in network.ingress}
        if not targets:
            await self.take_down()
            return
        async with self._lock:
            self._is_clean = False
            taken = self._reserve_ports(targets)
            self._targets = {port: targets[port] for port in self._reserved}
            self._bridges = sorted(bridge(network.id) for network in networks if network.ingress)
            await self._configure_veth()
            if self._watching is None:
                watch = FirewallWatch()
                self._watching = watch, asyncio.create_task(self._repair_after_changes(watch))
            await self._set_firewall(self._watching[0])
            await self._proxies.serve(self._targets)
        if taken:
            raise PortsTaken(
                "; ".join(f"{name(port)} is already in use on this host" for port in taken), taken_ports=taken
            )

    async def take_down(self) -> None:
        """Unpublish all ingress ports, leaving only the veth pair to the router. Raises ``NetworkFailed``."""
        async with self._lock:
            self.close()
            if not self._is_clean:
                await self._proxies.serve(())
                # Declaring a table only to delete it would look like damage, and cause a repair of the whole router.
                if f"table ip {self._table}" in (await run("nft", "list", "tables")).splitlines():
                    await run("nft", "-f", "-", stdin=table_removal("ip", self._table))
                await forward(self._forwarding(()))
                self._is_clean = True

    def close(self) -> None:
        """Close the sockets that reserve the ports, and stop watching the firewall. The ports stay published."""
        if self._watching is not None:
            watch, repairing = self._watching
            repairing.cancel()
            watch.close()
            self._watching = None
        for reservation in self._reserved.values():
            reservation.close()
        self._reserved = {}

    def _reserve_ports(self, ports: Collection[HostPort]) -> list[HostPort]:
        """Bind the host ports so that no other program can use them. Return the ports that are already in use.

        These sockets never receive traffic, because NAT redirects it first.
        """
        for port in self._reserved.keys() - set(ports):
            self._reserved.pop(port).close()
        taken = []
        for port in sorted(set(ports) - self._reserved.keys()):
            try:
                self._reserved[port] = _reserve_port(port)
            except OSError as error:
                if error.errno != errno.EADDRINUSE:
                    raise NetworkFailed(f"cannot bind {name(port)}: {error}") from error
                taken.append(port)
        return taken

    async def _configure_veth(self) -> None:
        await ip(
            [
                f"address replace {self.host} dev {self.device}",
                f"link set dev {self.device} up",
                f"route replace {self._destination} via {self.router.ip} dev {self.device} mtu lock {self._mtu}",
            ]
        )
        _enable_route_localnet(self.device)

    async def _repair_after_changes(self, watch: FirewallWatch) -> None:
        while True:
            await watch.changed()
            await asyncio.sleep(_SETTLE_S)
            try:
                async with self._lock:
                    await self._set_firewall(watch)
            except NetworkFailed as failure:
                _log.warning("cannot restore the rules for ingress ports after a firewall change: %s", failure)

    async def _set_firewall(self, watch: FirewallWatch) -> None:
        """Update the host's ingress rules. Write only differences, because each write triggers the firewall watcher."""
        watch.note_legacy_table()
        await self._set_table()
        veth_matches = [f"{side} {self.device} -m conntrack --ctstate DNAT" for side in ("-o", "-i")]
        # Docker has its own rule for each bridge, but does not restore it after a flush.
        await forward(self._forwarding([*veth_matches, *(f"-i {name} -o {name}" for name in self._bridges)]))

    def _forwarding(self, matches: Sequence[str]) -> Forwarding:
        return Forwarding(f"{self._table.upper()}-INGRESS", tuple(matches))

    async def _set_table(self) -> None:
        text = rules(self._table, self.device, self._destination, self._mtu, self._targets)
        listing = "nft", "list", "table", "ip", self._table
        with suppress(NetworkFailed):  # The table does not exist.
            if text == self._written[0] and await run(*listing) == self._written[1]:
                return
        await run("nft", "-f", "-", stdin=text)
        if udp := {number: target for (protocol, number), target in self._targets.items() if protocol == "udp"}:
            try:
                await asyncio.to_thread(delete_misdirected_flows, udp, self._destination)
            except OSError as error:
                raise NetworkFailed(f"cannot reset the UDP flows of ingress ports: {error}") from error
        self._written = text, await run(*listing)


def _enable_route_localnet(device: str) -> None:
    """Allow packets from 127.0.0.1 to leave through ``device``, so that published ports work on localhost."""
    Path("/proc/sys/net/ipv4/conf", device, "route_localnet").write_text("1")


def name(port: HostPort) -> str:
    return f"{port[0].upper()} port {port[1]}"


def rules(table: str, device: str, destination: IPv4Address, mtu: int, targets: Mapping[HostPort, int]) -> str:
    """Return the host's nftables rules for ingress ports. ``targets`` maps each host port to its container port."""
    destinations, sources = [], []
    for protocol in _KINDS:
        if numbers := sorted(number for kind, number in targets if kind == protocol):
            ports = ", ".join(f"{number} : {targets[protocol, number]}" for number in numbers)
            addresses = ", ".join(f"{number} : {ingress_source(number)}" for number in numbers)
            match = f"meta l4proto {protocol}"
            destinations.append(f"{match} fib daddr type local dnat to {destination} : th dport map {{ {ports} }}")
            sources.append(f'{match} oifname "{device}" snat to ct original proto-dst map {{ {addresses} }}')
    mss = mtu - _TCP_HEADERS_BYTES
    return table_removal("ip", table) + _RULES.format(
        table=table, device=device, mss=mss, destinations="; ".join(destinations), sources="; ".join(sources)
    )


def _reserve_port(port: HostPort) -> socket.socket:
    """Return a socket that is bound to the host port, to reserve it. Raises ``OSError``."""
    protocol, number = port
    reservation = socket.socket(socket.AF_INET, _KINDS[protocol])
    try:
        # Set SO_REUSEADDR to ignore connections in TIME_WAIT, then clear it so that the port cannot be shared.
        reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, int(protocol == "tcp"))
        reservation.bind(("0.0.0.0", number))
        reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 0)
    except OSError:
        reservation.close()
        raise
    return reservation
