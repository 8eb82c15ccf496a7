"""Executes ``gary.core.io.fence_requests`` with nftables. ``docs/internals/failover.md`` explains the rules.

Each fence is a table of the ``bridge`` family, which sees every frame to and from a container. Each timer is a set
element with a timeout and a new random key. Traffic passes while the key in the chain ``lease`` is in that set. Adding
an existing element again would not renew it on Linux 6.1.

Renewals use netlink (``fence_renewals``). After another program has changed any rule, or a device has changed, ``nft``
writes the whole fence again.
"""

from __future__ import annotations

import asyncio
import hashlib
import json
import re
import secrets
import socket
from collections.abc import Callable, Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from ipaddress import AddressValueError, IPv4Address
from pathlib import Path
from typing import Final, TypeVar, assert_never

from gary.core.io.fence_requests import ActivateLease, CloseFence, FenceRequest, PrepareLease, RemoveFence
from gary.daemon.replication.fence_renewals import Ruleset, new_lease, new_timer
from gary.model.ipv6_addresses import PREFIX, ipv6_address
from gary.network.base import NetworkFailed, Taken, network_at
from gary.network.devices import mac_address, taken
from gary.network.firewall.firewall_tables import generation
from gary.network.kernel_events import IPV4_ADDRESSES_AND_ROUTES, LINKS, subscribe
from gary.network.netfilter import drain
from gary.network.system_tools import ip, run, table_removal

T = TypeVar("T")

TIMEOUT_MIN_S: Final = 0.1
"""The kernel rounds a timeout down to its clock's ticks, and an element with a timeout of 0 never expires."""
GATHER_S: Final = 0.02
"""How long a request waits for others. A run of ``nft`` costs about as much for one fence as for many."""
_KEY_BITS: Final = 31
_DEVICE_EVENTS: Final = LINKS | IPV4_ADDRESSES_AND_ROUTES
_PLAIN_NAME: Final = re.compile(r"[\w.-]+", re.ASCII)
"""Device names that need no escaping in nftables."""

_TIMER: Final = """\
table bridge {table} {{
    set timers {{ type mark; flags timeout; }}
    set addresses {{ type ipv4_addr; }}
    set addresses6 {{ type ipv6_addr; }}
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
    set addresses6 {{ type ipv6_addr; {addresses6} }}
    set own_ports {{ type ifname; {own_ports} }}
    set other_ports {{ type ifname; {other_ports} }}
    chain fenced {{ jump lease; drop; }}
    chain sent {{
        # The router resets local clients in the name of a replaced container. No container has such a port.
        iifname "r*" ether saddr & ff:ff:ff:ff:00:00 == {routers} tcp flags & (syn | rst) != 0 accept
        ip saddr @addresses iifname != @other_ports goto fenced
        ip6 saddr @addresses6 iifname != @other_ports goto fenced
        # Other containers on the bridge keep their IPv6.
        ip6 saddr {prefix} accept
        icmpv6 type {{ nd-neighbor-solicit, nd-neighbor-advert }} accept
        meta protocol ip6 iifname @own_ports goto fenced
    }}
    chain received {{
        oifname "r*" ether daddr & ff:ff:ff:ff:00:00 == {routers} meta l4proto tcp accept
        ip daddr @addresses oifname != @other_ports goto fenced
        ip6 daddr @addresses6 oifname != @other_ports goto fenced
    }}
}}
"""
"""Everything but the timers and the rule in ``lease``. Without those, the fence is closed."""
_CLEARING: Final = """\
flush set bridge {table} addresses
flush set bridge {table} addresses6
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
    timeout_ms: int


@dataclass(slots=True, eq=False)
class _Pending:
    """A request for ``table``. ``error`` is None until it has been executed, and empty if it has succeeded."""

    table: str
    request: FenceRequest
    error: str | None = None


@dataclass(frozen=True, slots=True)
class _Devices:
    """The routes of this host, and for each bridge port the ID of its private network or an empty string."""

    routes: Sequence[Taken]
    ports: Mapping[str, str]


class Fences:
    """The fences of the agent with ``state_dir``, which distinguishes them from those of other agents on this host."""

    def __init__(self, state_dir: Path) -> None:
        self._prefix = f"gary-fence-{_digest(bytes(state_dir.resolve()))}-"
        self._prepared: dict[str, _Timer] = {}
        """The only timer of each table that may be activated. Earlier ones expire unused."""
        self._filters: dict[str, str] = {}
        """The last activated filter of each table. Each run of ``nft`` writes it again, in case of a firewall flush."""
        self._intact: dict[str, tuple[str, ...]] = {}
        """The addresses of each table whose filter is still right: no device has changed since its activation, and no
        other program has changed any rules. That holds for as long as they have the ``_generation``."""
        self._generation = 0
        self._kernel: tuple[Ruleset, socket.socket] | None = None
        self._pending: list[_Pending] = []
        self._lock = asyncio.Lock()
        self._thread = ThreadPoolExecutor(1, "fence")
        """All of the loop's default threads may be waiting for a disk."""

    async def answer(self, requests: Sequence[FenceRequest]) -> tuple[str, ...]:
        """Execute requests, and return the reason for each one's failure, or an empty string.

        Requests that arrive together share a transaction. A failed one extends no lease, and affects no other.
        """
        own = [_Pending(self._prefix + _digest(request.fence.encode()), request) for request in requests]
        self._pending += own
        try:
            await asyncio.sleep(GATHER_S)
            async with self._lock:
                while any(each.error is None for each in own):
                    oldest = {each.table: each for each in reversed(self._pending) if each.error is None}
                    await self._execute(list(oldest.values()))
        finally:
            self._pending = [each for each in self._pending if each not in own]
        return tuple(each.error or "" for each in own)

    async def remove_unused(self) -> None:
        """Remove the fences that have no running timer and whose bridges are gone. Raises ``NetworkFailed``."""
        async with self._lock:
            for table in await self._tables():
                listed = json.loads(await run("nft", "-j", "list", "table", "bridge", table))["nftables"]
                sets = {entry["set"]["name"]: entry["set"].get("elem", ()) for entry in listed if "set" in entry}
                addresses = _parsed(sets.get("addresses", ()))
                if not sets.get("timers") and not _networks_of(addresses, (await _devices()).routes):
                    await self._commit({table: RemoveFence(table)})

    def close(self) -> None:
        self._thread.shutdown(wait=False)
        for each in self._kernel or ():
            each.close()

    async def _in_thread(self, work: Callable[[], T]) -> T:
        return await asyncio.get_running_loop().run_in_executor(self._thread, work)

    async def _execute(self, batch: Sequence[_Pending]) -> None:
        try:
            await self._commit({each.table: each.request for each in batch})
        except NetworkFailed as failure:
            if len(batch) == 1:
                batch[0].error = str(failure)
                return
            for each in batch:
                await self._execute([each])
        else:
            for each in batch:
                each.error = ""

    async def _commit(self, requests: Mapping[str, FenceRequest]) -> None:
        """Execute one request for each table, all in one transaction."""
        try:
            ruleset, device_events = self._kernel = self._kernel or (Ruleset(), subscribe(_DEVICE_EVENTS))
            if drain(device_events):
                self._intact.clear()
            if await self._renew(ruleset, requests):
                return
            before = await self._in_thread(generation)
            await self._write(requests)
            after = await self._in_thread(generation)
        except OSError as error:
            self._intact.clear()
            raise NetworkFailed(f"cannot change a fence: {error}") from error
        if before != self._generation:
            self._intact.clear()
        self._generation = after
        for table, request in requests.items():
            if isinstance(request, ActivateLease):
                self._intact[table] = request.addresses
            elif not isinstance(request, PrepareLease):
                self._intact.pop(table, None)
        if after != before + 1:
            self._intact.clear()

    async def _renew(self, ruleset: Ruleset, requests: Mapping[str, FenceRequest]) -> bool:
        """Try to execute the requests without ``nft``. That works if they only renew the leases of intact fences."""
        messages: list[bytes] = []
        timers: dict[str, _Timer] = {}
        for table, request in requests.items():
            if isinstance(request, PrepareLease) and table in self._intact:
                timers[table] = self._new_timer(table, request)
                messages.append(new_timer(table, timers[table].key, timers[table].timeout_ms))
            elif isinstance(request, ActivateLease) and self._intact.get(table) == request.addresses:
                messages.append(new_lease(table, self._key(table, request.number)))
            else:
                return False
        if not await self._in_thread(partial(ruleset.commit, messages, self._generation)):
            self._intact.clear()
            return False
        self._generation += 1
        self._prepared |= timers
        return True

    async def _write(self, requests: Mapping[str, FenceRequest]) -> None:
        commands: list[str] = []
        timers: dict[str, _Timer] = {}
        filters: dict[str, str] = {}
        devices: _Devices | None = None
        for table, request in requests.items():
            rules = self._filters.get(table, "")
            match request:
                case PrepareLease():
                    timer = timers[table] = self._new_timer(table, request)
                    commands += rules, _TIMER.format(table=table, key=timer.key, timeout_ms=timer.timeout_ms)
                case ActivateLease(_, number, addresses):
                    lease = _LEASE.format(table=table, key=self._key(table, number))
                    devices = devices or await _devices()
                    filters[table] = _filter(table, _parsed(addresses), devices)
                    commands += _CLEARING.format(table=table), filters[table], lease
                case CloseFence():
                    self._prepared.pop(table, None)
                    if rules or table in await self._tables():
                        commands += rules, f"flush set bridge {table} timers\n"
                case RemoveFence():
                    self._prepared.pop(table, None)
                    commands.append(table_removal("bridge", table))
                    filters[table] = ""
                case _:
                    assert_never(request)
        if commands:
            await run("nft", "-f", "-", stdin="".join(commands))
        self._prepared |= timers
        self._filters = {table: rules for table, rules in (self._filters | filters).items() if rules}

    def _new_timer(self, table: str, request: PrepareLease) -> _Timer:
        if request.timeout_s < TIMEOUT_MIN_S:
            raise NetworkFailed(f"invalid lease timeout {request.timeout_s:g} s: must be at least {TIMEOUT_MIN_S:g} s")
        self._prepared.pop(table, None)
        return _Timer(request.number, secrets.randbits(_KEY_BITS), int(request.timeout_s * 1e3))

    def _key(self, table: str, number: int) -> int:
        timer = self._prepared.get(table)
        if timer is None or timer.number != number:
            raise NetworkFailed(f"cannot activate lease {number}: its timer is unknown")
        return timer.key

    async def _tables(self) -> list[str]:
        """List this agent's tables, including those that it made before a restart."""
        names = (line.split()[2] for line in (await run("nft", "list", "tables", "bridge")).splitlines())
        return [name for name in names if name.startswith(self._prefix)]


def _digest(name: bytes) -> str:
    return hashlib.blake2b(name, digest_size=6).hexdigest()


def _parsed(addresses: Iterable[str]) -> list[IPv4Address]:
    try:
        return sorted({IPv4Address(address) for address in addresses})
    except AddressValueError as error:
        raise NetworkFailed(f"invalid address in a fence: {error}") from error


async def _devices() -> _Devices:
    routes, links = (await ip(["route show", "link show"])).splitlines()
    ports = {
        f'"{link["ifname"]}"': network_at(link["master"])
        for link in json.loads(links)
        if "master" in link and _PLAIN_NAME.fullmatch(link["ifname"])
    }
    return _Devices(taken(routes), ports)


def _filter(table: str, addresses: Sequence[IPv4Address], devices: _Devices) -> str:
    """Return the rules that make the traffic of ``addresses`` in both IP versions depend on the lease.

    So does all IPv6 on their bridges that is not from an address which Gary has given out.
    The rules name the ports to leave out, because the engine adds a container's port only after the first lease.
    """
    own, ports = _networks_of(addresses, devices.routes), devices.ports
    return _FILTER.format(
        table=table,
        routers=mac_address(0),
        addresses=_elements(str(address) for address in addresses),
        addresses6=_elements(ipv6_address(str(address)) for address in addresses),
        prefix=PREFIX,
        own_ports=_elements(port for port, network in ports.items() if network in own),
        other_ports=_elements(port for port, network in ports.items() if not network),
    )


def _elements(elements: Iterable[str]) -> str:
    listed = ", ".join(sorted(elements))
    return f"elements = {{ {listed} }};" if listed else ""


def _networks_of(addresses: Sequence[IPv4Address], routes: Sequence[Taken]) -> set[str]:
    """Return the ids of the private networks that have a bridge on this host and contain any of ``addresses``."""
    bridged = (route for route in routes if route.network)
    return {route.network for route in bridged if any(address in route.addresses for address in addresses)}
