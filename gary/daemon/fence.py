"""Executes ``gary.core.fence_requests`` with nftables. ``docs/internals/fence.md`` explains the rules.

Each fence is a table of the ``bridge`` family, which sees every frame to and from a container. Each timer is a set
element with a timeout and a new random key. Traffic passes while the key in the chain ``lease`` is in that set. Adding
an existing element again would not renew it on Linux 6.1.
"""

from __future__ import annotations

import asyncio
import hashlib
import json
import re
import secrets
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from ipaddress import AddressValueError, IPv4Address
from pathlib import Path
from typing import Final, assert_never

from gary.core.fence_requests import ActivateLease, CloseFence, FenceRequest, PrepareLease, RemoveFence
from gary.network.base import NetworkFailed, network_at
from gary.network.devices import taken
from gary.network.system_tools import ip, run, table_removal

TIMEOUT_MIN_S: Final = 0.1
"""The kernel rounds a timeout down to its clock's ticks, and an element with a timeout of 0 never expires."""
_KEY_BITS: Final = 31
_PLAIN_NAME: Final = re.compile(r"[\w.-]+", re.ASCII)
"""Device names that need no escaping in nftables."""

_TIMER: Final = """\
table bridge {table} {{
    set timers {{ type mark; flags timeout; }}
    set addresses {{ type ipv4_addr; }}
    set own_ports {{ type ifname; }}
    set other_ports {{ type ifname; }}
}}
create element bridge {table} timers {{ {key} timeout {timeout_ms}ms }}
"""
_FILTER: Final = """\
table bridge {table} {{
    set timers {{ type mark; flags timeout; }}
    chain lease {{ }}
    chain fenced {{ }}
    chain sent {{ type filter hook prerouting priority filter; policy accept; }}
    chain received {{ type filter hook postrouting priority filter; policy accept; }}
}}
flush chain bridge {table} fenced
flush chain bridge {table} sent
flush chain bridge {table} received
table bridge {table} {{
    set addresses {{ type ipv4_addr; {addresses} }}
    set own_ports {{ type ifname; {own_ports} }}
    set other_ports {{ type ifname; {other_ports} }}
    chain fenced {{ jump lease; drop; }}
    chain sent {{
        ip saddr @addresses iifname != @other_ports goto fenced
        meta protocol ip6 iifname @own_ports goto fenced
    }}
    chain received {{
        ip daddr @addresses oifname != @other_ports goto fenced
    }}
}}
"""
"""Everything but the timers and the rule in ``lease``. Without those, the fence is closed."""
_CLEARING: Final = """\
flush set bridge {table} addresses
flush set bridge {table} own_ports
flush set bridge {table} other_ports
"""
"""Only an activation replaces elements, so that a closed fence's addresses never change. It fails without the table."""
_LEASE: Final = """\
flush chain bridge {table} lease
add rule bridge {table} lease meta mark & 0 | {key} @timers accept
"""
"""nftables cannot look up a constant, so the rule computes the key from the packet's mark, which it does not change."""


@dataclass(frozen=True, slots=True)
class _Timer:
    number: int
    key: int


class Fences:
    """The fences of the agent with ``state_dir``, which distinguishes them from those of other agents on this host."""

    def __init__(self, state_dir: Path) -> None:
        self._prefix = f"gary-fence-{_digest(bytes(state_dir.resolve()))}-"
        self._prepared: dict[str, _Timer] = {}
        """The only timer of each table that may be activated. Earlier ones expire unused."""
        self._filters: dict[str, str] = {}
        """The last activated filter of each table. Every request writes it again, in case of a firewall flush."""
        self._lock = asyncio.Lock()

    async def answer(self, request: FenceRequest) -> None:
        """Execute a request. Raises ``NetworkFailed``, after which no lease is longer than before."""
        table = self._prefix + _digest(request.fence.encode())
        async with self._lock:
            match request:
                case PrepareLease(_, number, timeout_s):
                    await self._prepare(table, number, timeout_s)
                case ActivateLease(_, number, addresses):
                    await self._activate(table, number, addresses)
                case CloseFence():
                    await self._close(table)
                case RemoveFence():
                    await self._remove(table)
                case _:
                    assert_never(request)

    async def remove_unused(self) -> None:
        """Remove the fences that have no running timer and whose bridges are gone. Raises ``NetworkFailed``."""
        async with self._lock:
            for table in await self._tables():
                listed = json.loads(await run("nft", "-j", "list", "table", "bridge", table))["nftables"]
                sets = {entry["set"]["name"]: entry["set"].get("elem", ()) for entry in listed if "set" in entry}
                addresses = _parsed(sets.get("addresses", ()))
                if not sets.get("timers") and not _networks_of(addresses, await ip(["route show"])):
                    await self._remove(table)

    async def _prepare(self, table: str, number: int, timeout_s: float) -> None:
        if timeout_s < TIMEOUT_MIN_S:
            raise NetworkFailed(f"invalid lease timeout {timeout_s:g} s: must be at least {TIMEOUT_MIN_S:g} s")
        self._prepared.pop(table, None)
        key = secrets.randbits(_KEY_BITS)
        await _write(self._filters.get(table, ""), _TIMER.format(table=table, key=key, timeout_ms=int(timeout_s * 1e3)))
        self._prepared[table] = _Timer(number, key)

    async def _activate(self, table: str, number: int, addresses: Sequence[str]) -> None:
        timer = self._prepared.get(table)
        if timer is None or timer.number != number:
            raise NetworkFailed(f"cannot activate lease {number}: its timer is unknown")
        rules = await _filter(table, _parsed(addresses))
        await _write(_CLEARING.format(table=table), rules, _LEASE.format(table=table, key=timer.key))
        self._filters[table] = rules

    async def _close(self, table: str) -> None:
        self._prepared.pop(table, None)
        if table in self._filters or table in await self._tables():
            await _write(self._filters.get(table, ""), f"flush set bridge {table} timers\n")

    async def _remove(self, table: str) -> None:
        self._prepared.pop(table, None)
        await _write(table_removal("bridge", table))
        self._filters.pop(table, None)

    async def _tables(self) -> list[str]:
        """List this agent's tables, including those that it made before a restart."""
        names = (line.split()[2] for line in (await run("nft", "list", "tables", "bridge")).splitlines())
        return [name for name in names if name.startswith(self._prefix)]


async def _write(*commands: str) -> None:
    """Run nftables commands as one transaction."""
    await run("nft", "-f", "-", stdin="".join(commands))


def _digest(name: bytes) -> str:
    return hashlib.blake2b(name, digest_size=6).hexdigest()


def _parsed(addresses: Iterable[str]) -> list[IPv4Address]:
    try:
        return sorted({IPv4Address(address) for address in addresses})
    except AddressValueError as error:
        raise NetworkFailed(f"invalid address in a fence: {error}") from error


async def _filter(table: str, addresses: Sequence[IPv4Address]) -> str:
    """Return the rules that make the traffic of ``addresses``, and all IPv6 on their bridges, depend on the lease.

    They name the ports to leave out, because the engine adds a container's port only after the first lease.
    """
    routes, links = (await ip(["route show", "link show"])).splitlines()
    own = _networks_of(addresses, routes)
    ports = {
        f'"{link["ifname"]}"': network_at(link["master"])
        for link in json.loads(links)
        if "master" in link and _PLAIN_NAME.fullmatch(link["ifname"])
    }
    return _FILTER.format(
        table=table,
        addresses=_elements(str(address) for address in addresses),
        own_ports=_elements(port for port, network in ports.items() if network in own),
        other_ports=_elements(port for port, network in ports.items() if not network),
    )


def _elements(elements: Iterable[str]) -> str:
    listed = ", ".join(sorted(elements))
    return f"elements = {{ {listed} }};" if listed else ""


def _networks_of(addresses: Sequence[IPv4Address], listed_routes: str) -> set[str]:
    """Return the ids of the private networks that have a bridge on this host and contain any of ``addresses``."""
    bridged = (route for route in taken(listed_routes) if route.network)
    return {route.network for route in bridged if any(address in route.addresses for address in addresses)}
