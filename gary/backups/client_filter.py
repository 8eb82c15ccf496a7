"""Executes ``KeepClientsOut`` with nftables.

A table of the ``inet`` family refuses connections to published ports, whether the engine translates their addresses or
its proxy accepts them. A table of the ``bridge`` family sees every frame to a container. It cannot track connections on
all kernels, so it drops TCP's first packet, and UDP to the ports below those that clients send from.
"""

from __future__ import annotations

import asyncio
import hashlib
import shutil
from collections.abc import Iterable, Iterator
from ipaddress import IPv4Address, IPv6Address, ip_address
from pathlib import Path
from typing import Final

from gary.core.io.backup_requests import ClosedContainer, KeepClientsOut
from gary.model.ipv6_addresses import ipv6_address
from gary.network.base import NetworkFailed
from gary.network.system_tools import run, table_removal

_PORTS: Final = """\
table inet {table} {{
    chain closed {{ {rules}; }}
    chain refused {{ meta l4proto tcp reject with tcp reset; reject; }}
    chain arriving {{ type filter hook input priority filter - 1; policy accept; ct state new jump closed; }}
    chain passing {{ type filter hook forward priority filter - 1; policy accept; {translated} jump closed; }}
    chain own {{ type filter hook output priority filter - 1; policy accept; {translated} jump closed; }}
}}
"""
_ADDRESSES: Final = """\
table bridge {table} {{
    chain refused {{ tcp flags & (syn | ack) == syn drop; udp dport < 32768 drop; }}
    chain received {{ type filter hook postrouting priority filter; policy accept; {rules}; }}
}}
"""
_PROTOCOLS: Final = {"tcp": 6, "udp": 17, "sctp": 132}


class ClientFilter:
    """The rules of the agent with ``state_dir``, which distinguishes them from those of other agents on this host."""

    def __init__(self, state_dir: Path) -> None:
        self._state_dir = state_dir
        self._loaded: dict[str, str] = {}
        self._lock = asyncio.Lock()

    async def apply(self, request: KeepClientsOut) -> None:
        """Raises ``NetworkFailed``."""
        name = hashlib.blake2b(f"{self._state_dir}/{request.deployment}".encode(), digest_size=6).hexdigest()
        table, translated = f"gary-load-{name}", "ct state new ct status dnat"
        ports = "; ".join(rule for each in request.closed for rule in _port_rules(each))
        addresses = "; ".join(rule for each in request.closed for rule in _address_rules(each))
        if not ports and shutil.which("nft") is None:
            return  # Without it, the host has no private networks either.
        async with self._lock:
            present = (await run("nft", "list", "tables")).splitlines()
            rules = ports and _PORTS.format(table=table, rules=ports, translated=translated)
            await self._load("inet", table, rules, present)
            try:
                await self._load(
                    "bridge", table, addresses and _ADDRESSES.format(table=table, rules=addresses), present
                )
            except NetworkFailed as failure:
                raise NetworkFailed(f"{failure}; check that the kernel has CONFIG_NF_TABLES_BRIDGE") from failure

    async def _load(self, family: str, table: str, rules: str, present: list[str]) -> None:
        key = f"table {family} {table}"
        if rules != (self._loaded.get(key) if key in present else ""):
            await run("nft", "-f", "-", stdin=(table_removal(family, table) if key in present else "") + rules)
        if rules:
            self._loaded[key] = rules
        else:
            self._loaded.pop(key, None)


def _port_rules(container: ClosedContainer) -> Iterator[str]:
    for port in container.ports:
        if (number := port.container if container.is_on_host else port.host) is None:
            continue
        match = f"meta l4proto {_PROTOCOLS[port.protocol]} ct original proto-dst {number:d}"
        if port.host_ip and not (address := ip_address(port.host_ip.strip("[]"))).is_unspecified:
            match += f" ct original {'ip' if address.version == 4 else 'ip6'} daddr {address}"
        if container.is_on_host:  # The health check and the load connect over loopback.
            match += ' iifname != "lo"'
        if container.admitted:
            yield f"{match} ip saddr {_set(container.admitted)} return"
        yield f"{match} goto refused"


def _address_rules(container: ClosedContainer) -> Iterator[str]:
    if not container.addresses:
        return
    if container.ipv6_addresses:
        own = ", ".join(sorted(str(IPv6Address(each)) for each in container.ipv6_addresses))
        peers = ", ".join(
            (own, *(ipv6_address(each) for each in sorted({*container.admitted} - {*container.addresses})))
        )
        yield f"ip6 daddr {{ {own} }} ip6 saddr != {{ {peers} }} goto refused"
    match = f"ip daddr {_set(container.addresses)} ip saddr != {_set((*container.addresses, *container.admitted))}"
    if container.ports and all(port.host is not None for port in container.ports):
        # A member of a cluster may connect to its own published port. The engine's proxy passes that on.
        ports = ", ".join(f"{number:d}" for number in sorted({port.container for port in container.ports}))
        yield f"{match} ip saddr {_set(container.gateways)} tcp dport {{ {ports} }} accept"
    yield f"{match} goto refused"


def _set(addresses: Iterable[str]) -> str:
    return f"{{ {', '.join(map(str, sorted(set(map(IPv4Address, addresses)))))} }}"
