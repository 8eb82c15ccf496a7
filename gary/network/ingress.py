"""The host's part of ingress ports: it passes their traffic to its router, which chooses a replica.

The traffic goes over a veth cable between the two, because Docker refuses it on its bridges. The host translates it
twice:

1. Before the ``FORWARD`` chain, the destination becomes a private address and the container's port. That is what rules
   in ``DOCKER-USER`` see of Docker's published ports, and ufw-docker's rules block only private addresses.
2. After it, the source becomes an address that encodes the published port. The router tells by it which service is
   meant, since several may have the same container port.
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
from gary.network.commands import ip, run
from gary.network.conntrack import forget_misdirected
from gary.network.devices import ingress_source
from gary.network.firewall_watch import FirewallWatch
from gary.network.forwarding import Forwarding, forward
from gary.network.ipv6 import HostPort, Ipv6Proxies

_log = logging.getLogger(__name__)

_CABLES: Final = IPv4Network("198.18.0.0/15")
"""Set aside for measuring networks (RFC 2544), so no host has routes there. Each tunnel's port has two addresses."""
_DESTINATIONS: Final = IPv4Network("10.127.0.0/16")
"""Just below the default ``network_range``. Each tunnel's port has one address, to which the host gets a route."""
_KINDS: Final = {"tcp": socket.SOCK_STREAM, "udp": socket.SOCK_DGRAM}
_TCP_HEADERS_BYTES: Final = 40
_SETTLE_S: Final = 0.5
"""A reload is a burst of changes. They are repaired together, and at most this often."""

_REMOVAL: Final = """\
table ip {table} {{
}}
delete table ip {table}
"""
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


class HostIngress:
    """``device``: the host's end of the cable. ``host`` and ``router``: the addresses at its ends."""

    def __init__(self, settings: NetworkSettings) -> None:
        self.device = f"{settings.namespace}h"
        self.host, self.router = (
            IPv4Interface(f"{_CABLES[2 * settings.port + end]}/{_CABLES.max_prefixlen - 1}") for end in (0, 1)
        )
        self._destination = _DESTINATIONS[settings.port]
        self._mtu = settings.mtu
        self._table = settings.namespace
        self._held: dict[HostPort, socket.socket] = {}
        self._proxies = Ipv6Proxies(str(self.host.ip))
        self._targets: Mapping[HostPort, int] = {}
        """The container port of each port that is open."""
        self._bridges: Sequence[str] = ()
        self._written = "", ""
        """The table as it was last written, and as ``nft`` listed it then."""
        self._watching: tuple[FirewallWatch, asyncio.Task[None]] | None = None
        self._turn = asyncio.Lock()
        self._is_clean = False
        """Whether there is nothing in the host, not even of an earlier agent."""

    async def publish(self, networks: Sequence[PrivateNetwork]) -> None:
        """Open the ingress ports of these networks and no others, and keep them open whatever happens to the firewall.

        The cable is there. Raises ``NetworkFailed``.
        """
        targets = {(port.protocol, port.host_port): port.port for network in networks for port in network.ingress}
        if not targets:
            await self.take_down()
            return
        async with self._turn:
            self._is_clean = False
            taken = self._hold(targets)
            self._targets = {port: targets[port] for port in self._held}
            self._bridges = sorted(bridge(network.id) for network in networks if network.ingress)
            await self._set_cable()
            if self._watching is None:
                watch = FirewallWatch()
                self._watching = watch, asyncio.create_task(self._repair_after_changes(watch))
            await self._set_firewall(self._watching[0])
            await self._proxies.serve(self._targets)
        if taken:
            raise NetworkFailed("; ".join(f"{name(port)} is taken by something else on this host" for port in taken))

    async def take_down(self) -> None:
        """Leave nothing in the host but the cable. Raises ``NetworkFailed``."""
        async with self._turn:
            self.close()
            if not self._is_clean:
                await self._proxies.serve(())
                await run("nft", "-f", "-", stdin=_REMOVAL.format(table=self._table))
                await forward(self._forwarding(()))
                self._is_clean = True

    def close(self) -> None:
        """Let go of sockets and stop repairing. The ports stay open."""
        if self._watching is not None:
            watch, repairing = self._watching
            repairing.cancel()
            watch.close()
            self._watching = None
        for holding in self._held.values():
            holding.close()
        self._held = {}

    def _hold(self, ports: Collection[HostPort]) -> list[HostPort]:
        """Keep others from using them, and give those that others have. What arrives never gets to these sockets."""
        for port in self._held.keys() - set(ports):
            self._held.pop(port).close()
        taken = []
        for port in sorted(set(ports) - self._held.keys()):
            try:
                self._held[port] = _bound(port)
            except OSError as error:
                if error.errno != errno.EADDRINUSE:
                    raise NetworkFailed(f"{name(port)}: {error}") from error
                taken.append(port)
        return taken

    async def _set_cable(self) -> None:
        await ip(
            [
                f"address replace {self.host} dev {self.device}",
                f"link set dev {self.device} up",
                f"route replace {self._destination} via {self.router.ip} dev {self.device} mtu lock {self._mtu}",
            ]
        )
        _let_loopback_out(self.device)

    async def _repair_after_changes(self, watch: FirewallWatch) -> None:
        while True:
            await watch.changed()
            await asyncio.sleep(_SETTLE_S)
            try:
                async with self._turn:
                    await self._set_firewall(watch)
            except NetworkFailed as failure:
                _log.warning("cannot restore ingress ports after a change of the firewall: %s", failure)

    async def _set_firewall(self, watch: FirewallWatch) -> None:
        """Write only what differs, because each write is a change that the watch reports."""
        watch.note_legacy_table()
        await self._set_table()
        cable = [f"{side} {self.device} -m conntrack --ctstate DNAT" for side in ("-o", "-i")]
        # Docker has a rule for each bridge, too, but does not restore it after a flush.
        await forward(self._forwarding([*cable, *(f"-i {name} -o {name}" for name in self._bridges)]))

    def _forwarding(self, matches: Sequence[str]) -> Forwarding:
        return Forwarding(f"{self._table.upper()}-INGRESS", str(self.router.ip), tuple(matches))

    async def _set_table(self) -> None:
        text = rules(self._table, self.device, self._destination, self._mtu, self._targets)
        listing = "nft", "list", "table", "ip", self._table
        with suppress(NetworkFailed):  # there is no such table
            if text == self._written[0] and await run(*listing) == self._written[1]:
                return
        await run("nft", "-f", "-", stdin=text)
        if udp := {number: target for (protocol, number), target in self._targets.items() if protocol == "udp"}:
            try:
                await asyncio.to_thread(forget_misdirected, udp, self._destination)
            except OSError as error:
                raise NetworkFailed(f"cannot reset the UDP flows of ingress ports: {error}") from error
        self._written = text, await run(*listing)


def _let_loopback_out(device: str) -> None:
    """What the host sends to itself comes from 127.0.0.1, which the kernel keeps from leaving by any other device."""
    Path("/proc/sys/net/ipv4/conf", device, "route_localnet").write_text("1")


def name(port: HostPort) -> str:
    return f"{port[0].upper()} port {port[1]}"


def rules(table: str, device: str, destination: IPv4Address, mtu: int, targets: Mapping[HostPort, int]) -> str:
    """What ``nft -f`` reads in the host's own namespace. ``targets``: the container port of each published port."""
    destinations, sources = [], []
    for protocol in _KINDS:
        if numbers := sorted(number for kind, number in targets if kind == protocol):
            ports = ", ".join(f"{number} : {targets[protocol, number]}" for number in numbers)
            addresses = ", ".join(f"{number} : {ingress_source(number)}" for number in numbers)
            match = f"meta l4proto {protocol}"
            destinations.append(f"{match} fib daddr type local dnat to {destination} : th dport map {{ {ports} }}")
            sources.append(f'{match} oifname "{device}" snat to ct original proto-dst map {{ {addresses} }}')
    text, mss = _REMOVAL + _RULES, mtu - _TCP_HEADERS_BYTES
    return text.format(
        table=table, device=device, mss=mss, destinations="; ".join(destinations), sources="; ".join(sources)
    )


def _bound(port: HostPort) -> socket.socket:
    """A socket that has the port. Raises ``OSError``."""
    protocol, number = port
    holding = socket.socket(socket.AF_INET, _KINDS[protocol])
    try:
        # Connections that somebody has just closed are not in the way, but nobody may have the port in addition.
        holding.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, int(protocol == "tcp"))
        holding.bind(("0.0.0.0", number))
        holding.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 0)
    except OSError:
        holding.close()
        raise
    return holding
