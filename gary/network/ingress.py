"""The ports of a host that lead into private networks: the host's own part, which hands all of them on to its router.

Connections go over a cable between the two, and not over the engine's bridges, where the engine refuses them. The host
gives them its own address on that cable, so that answers come back the same way.
"""

from __future__ import annotations

import errno
import socket
from collections.abc import Collection, Iterable, Sequence
from ipaddress import IPv4Interface, IPv4Network
from pathlib import Path
from typing import Final, TypeAlias

from gary.network.base import NetworkFailed, NetworkSettings, PrivateNetwork
from gary.network.commands import ip, run

HostPort: TypeAlias = tuple[str, int]
"""Protocol and number."""

_CABLES: Final = IPv4Network("198.18.0.0/15")
"""Set aside for measuring networks (RFC 2544), so no host has routes there. Each tunnel's port has two addresses."""
_KINDS: Final = {"tcp": socket.SOCK_STREAM, "udp": socket.SOCK_DGRAM}

_RULES: Final = """\
table ip {table} {{
}}
delete table ip {table}
table ip {table} {{
    chain arriving {{
        type nat hook prerouting priority -100; policy accept;
        {handing_on}
    }}
    chain own {{
        type nat hook output priority -100; policy accept;
        {handing_on}
    }}
    chain leaving {{
        type nat hook postrouting priority 100; policy accept;
        ip daddr {router} masquerade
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
        self._table = settings.namespace
        self._held: dict[HostPort, socket.socket] = {}
        self._is_clean = False
        """Whether there is nothing in the host, not even of an earlier agent."""

    async def publish(self, networks: Sequence[PrivateNetwork]) -> None:
        """Open the ingress ports of these networks, and no others. Raises ``NetworkFailed``."""
        await self.set_up([(port.protocol, port.host_port) for network in networks for port in network.ingress])

    async def set_up(self, ports: Collection[HostPort]) -> None:
        """Have these ports, and no others, lead to the router. The cable is there. Raises ``NetworkFailed``."""
        if not ports:
            await self.take_down()
            return
        self._is_clean = False
        taken = self._hold(ports)
        await ip([f"address replace {self.host} dev {self.device}", f"link set dev {self.device} up"])
        _let_loopback_out(self.device)
        await run("nft", "-f", "-", stdin=rules(self._table, self._held, str(self.router.ip)))
        await self._let_pass(is_wanted=True)
        if taken:
            raise NetworkFailed("; ".join(f"{name(port)} is taken by something else on this host" for port in taken))

    async def take_down(self) -> None:
        """Leave nothing in the host but the cable. Raises ``NetworkFailed``."""
        self.close()
        if not self._is_clean:
            await run("nft", "-f", "-", stdin=f"table ip {self._table} {{\n}}\ndelete table ip {self._table}\n")
            await self._let_pass(is_wanted=False)
            self._is_clean = True

    def close(self) -> None:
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

    async def _let_pass(self, *, is_wanted: bool) -> None:
        """The engine lets nothing pass that it does not know, and no other table can overrule it. It leaves rules of
        others alone when it makes its own anew.
        """
        rule = ("FORWARD", "--match", "conntrack", "--ctreplsrc", str(self.router.ip), "--jump", "ACCEPT")
        try:
            await run("iptables", "--wait", "--check", *rule)
            is_there = True
        except NetworkFailed:
            is_there = False
        if is_there != is_wanted:
            await run("iptables", "--wait", "--insert" if is_wanted else "--delete", *rule)


def _let_loopback_out(device: str) -> None:
    """What the host sends to itself comes from 127.0.0.1, which the kernel keeps from leaving by any other device."""
    Path("/proc/sys/net/ipv4/conf", device, "route_localnet").write_text("1")


def name(port: HostPort) -> str:
    return f"{port[0].upper()} port {port[1]}"


def rules(table: str, ports: Iterable[HostPort], router: str) -> str:
    """What ``nft -f`` reads in the host's own namespace."""
    listed = ", ".join(f"{protocol} . {number}" for protocol, number in sorted(ports))
    handing_on = f"fib daddr type local meta l4proto . th dport {{ {listed} }} dnat to {router}" if listed else ""
    return _RULES.format(table=table, handing_on=handing_on, router=router)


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
