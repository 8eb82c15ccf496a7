"""Executes ``gary.core.io.address_requests`` on this host."""

from __future__ import annotations

import asyncio
import logging
import os
import socket
import sys
import time
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import replace
from functools import wraps
from ipaddress import IPv4Address, IPv6Address, ip_address
from pathlib import Path
from typing import Final, TypeVar

from gary.core.io.address_requests import CheckAddress, HoldAddress, HoldResult, ReleaseAddress
from gary.core.io.io_requests import IoFailure
from gary.daemon.io_failures import fails_with
from gary.network.base import NetworkFailed
from gary.network.connections.conntrack import delete_early_flows
from gary.network.floating import arp_packets
from gary.network.floating.address_clients import list_clients, probe_clients
from gary.network.floating.host_addresses import (
    HostAddress,
    Ip,
    Link,
    add_floating,
    host_addresses,
    links,
    remove_floating,
)

R = TypeVar("R")
T = TypeVar("T")

_log = logging.getLogger(__name__)

PROBES: Final = 2
"""How many probes must go unanswered before an address counts as free."""
_THREADS = ThreadPoolExecutor(32, thread_name_prefix="address")
"""A renewal must not wait in the default pool, whose threads may all be waiting for a disk."""


def _in_thread(work: Callable[[R], T]) -> Callable[[R], Awaitable[T | IoFailure]]:
    """Make a handler of the blocking function ``work``."""

    @fails_with(NetworkFailed, OSError, describe=_describe)
    @wraps(work)
    async def handle(request: R) -> T:
        return await asyncio.get_running_loop().run_in_executor(_THREADS, work, request)

    return handle


def _describe(error: Exception) -> str:
    if isinstance(error, PermissionError):
        return "the agent has no permission to configure this host's network: run it as root"
    if isinstance(error, OSError):
        return f"cannot configure the address: {os.strerror(error.errno) if error.errno else error}"
    return str(error)


@_in_thread
def release(request: ReleaseAddress) -> bytes | None:
    for each in _floating(ip_address(request.address), host_addresses()):
        remove_floating(each)
    return _clients(ip_address(request.address))


def _clients(ip: Ip) -> bytes | None:
    try:
        return list_clients(ip)
    except OSError as error:
        _log.warning("cannot list the connections to %s, so a move will not reset idle ones: %s", ip, error)
        return None


def _floating(ip: Ip, present: list[HostAddress]) -> list[HostAddress]:
    return [each for each in present if each.ip == ip and each.is_floating]


@_in_thread
def hold(request: HoldAddress) -> HoldResult:
    ip, result = ip_address(request.address), _hold(request)
    for clients in request.former_clients if result.is_held and not result.rival else ():
        try:
            probe_clients(ip, clients)
        except OSError as error:
            _log.warning("cannot reset the connections to the former holder of %s: %s", ip, error)
    if not request.lists_clients:
        return result
    began_s = time.thread_time()
    return replace(result, clients=_clients(ip), listing_s=time.thread_time() - began_s)


def _hold(request: HoldAddress) -> HoldResult:
    ip, present = ip_address(request.address), host_addresses()
    if not request.is_on_lan:
        # A provider's guide may have told the operator to configure the address on every host.
        if not any(each.ip == ip and not each.is_floating for each in present):
            _put(ip, socket.if_nametoindex("lo"), request.lifetime_s, present)
        return HoldResult(is_held=True)
    lan = links(present)
    if (link := _link_of(ip, lan)) is None:
        raise NetworkFailed("the host has no address in its subnet")
    if reason := _reserved(ip, link, present):
        raise NetworkFailed(reason)
    if not link.is_up:
        raise NetworkFailed(f"the link of {link.name} is down")
    is_new = not any(each.device == link.index for each in _floating(ip, present))
    if is_new and request.must_be_free and (rival := _rival(ip, link, lan, PROBES)):
        return HoldResult(False, rival)
    _put(ip, link.index, request.lifetime_s, present)
    if not is_new and request.announces and request.defers and (rival := _rival(ip, link, lan, 1)):
        return HoldResult(True, rival)
    if is_new or request.announces:
        arp_packets.announce(link, ip)
    return HoldResult(True, "" if is_new else _rival(ip, link, lan, 1))


def _put(ip: Ip, device: int, lifetime_s: int, present: list[HostAddress]) -> None:
    add_floating(ip, device, lifetime_s)
    for elsewhere in (each for each in _floating(ip, present) if each.device != device):
        remove_floating(elsewhere)
    if isinstance(ip, IPv4Address) and not _floating(ip, present):
        try:
            delete_early_flows(ip)
        except OSError as error:
            _log.warning("cannot delete the conntrack entries of %s, so some clients may be refused: %s", ip, error)


@_in_thread
def check(request: CheckAddress) -> str:
    ip, present = ip_address(request.address), host_addresses()
    lan = links(present)
    if not request.is_on_lan or (link := _link_of(ip, lan)) is None:
        return ""
    if reason := _reserved(ip, link, present):
        return reason
    try:
        rival = _rival(ip, link, lan, PROBES) if link.is_up else ""
    except PermissionError:
        return ""  # The node that takes the address probes again.
    return rival and f"another machine uses it (MAC address {rival})"


def _link_of(ip: Ip, lan: list[Link]) -> Link | None:
    return next((link for link in lan if ip in link.subnet), None)


def _reserved(ip: Ip, link: Link, present: list[HostAddress]) -> str:
    """Return why ``ip`` is not free although no other machine may answer for it."""
    if any(each.ip == ip and not each.is_floating for each in present):
        return "it is one of the host's own addresses"
    if ip == link.subnet.network_address or (ip.version == 4 and ip == link.subnet.broadcast_address):
        return f"it is the network or broadcast address of {link.subnet}"
    return "it is the host's gateway" if not _floating(ip, present) and ip in _gateways() else ""


def _gateways() -> set[Ip]:
    found: set[Ip] = set()
    for route in map(bytes.split, Path("/proc/net/route").read_bytes().splitlines()[1:]):
        found.add(IPv4Address(int(route[2], 16).to_bytes(4, sys.byteorder)))
    with suppress(FileNotFoundError):  # The kernel has no IPv6.
        for route in map(bytes.split, Path("/proc/net/ipv6_route").read_bytes().splitlines()):
            found.add(IPv6Address(int(route[4], 16)))
    return found


def _rival(ip: Ip, link: Link, lan: list[Link], probes: int) -> str:
    own_macs = {each.mac for each in lan}
    mac = next(filter(None, (arp_packets.probe(link, ip, own_macs) for _ in range(probes))), None)
    return "" if mac is None else "unknown" if mac == arp_packets.UNKNOWN_MAC else mac.hex(":")
