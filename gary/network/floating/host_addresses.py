"""Lists and changes this host's own IP addresses over netlink. A renewal every few seconds starts no process.

A floating address is added so that the kernel never chooses it as a source: for IPv4 with host scope, and for IPv6 as
deprecated. It has no subnet, so it is neither deleted nor promoted when the host loses its own address. Functions raise
``OSError``.
"""

from __future__ import annotations

import asyncio
import fcntl
import re
import socket
import struct
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address, ip_network
from typing import Final

from gary.network.kernel_events import ADDRESSES, LOST, KernelEvents, subscribe
from gary.network.netfilter import REQUEST_ALL, REQUEST_WITH_ACK, attribute, attributes, request

SUBNETS_MAX: Final = 16
SETTLE_S: Final = 0.5
Ip = IPv4Address | IPv6Address

# linux/rtnetlink.h, linux/if_addr.h and linux/sockios.h
_NEW, _DELETE, _GET = 20, 21, 22
_CREATE_OR_REPLACE: Final = 0x500
_HEADER: Final = struct.Struct("=BBBBI")
"""The family, prefix length, flags, scope and device."""
_ADDRESS, _LOCAL, _LABEL, _LIFETIMES, _FLAGS = 1, 2, 3, 6, 8
_NO_DAD, _DEPRECATED, _PERMANENT, _NO_PREFIX_ROUTE = 0x02, 0x20, 0x80, 0x200
_GLOBAL, _HOST = 0, 254
_GET_FLAGS, _GET_HARDWARE_ADDRESS = 0x8913, 0x8927
_RUNNING, _NO_ARP, _ETHERNET = 0x40, 0x80, 1
_CONTAINER_BRIDGE: Final = re.compile(r"(docker|podman|cni-podman)\d+|docker_gwbridge|br-[0-9a-f]{12}|gary-.*")
_LABEL_SUFFIX: Final = ":gary"


@dataclass(frozen=True, slots=True)
class HostAddress:
    ip: Ip
    subnet: IPv4Network | IPv6Network
    device: int
    is_global: bool
    is_floating: bool


@dataclass(frozen=True, slots=True)
class Link:
    """An Ethernet device on which the host has an address in ``subnet``. ``is_up``: it has a carrier."""

    index: int
    name: str
    mac: bytes
    is_up: bool
    subnet: IPv4Network | IPv6Network


def host_addresses() -> list[HostAddress]:
    found = []
    for message in request(_GET, REQUEST_ALL, bytes(_HEADER.size), socket.NETLINK_ROUTE):
        family, length, flags, scope, device = _HEADER.unpack_from(message)
        if family not in (socket.AF_INET, socket.AF_INET6):
            continue
        values = attributes(message[_HEADER.size :])
        ip = ip_address(values.get(_LOCAL) or values[_ADDRESS])
        if family == socket.AF_INET:
            is_floating = values.get(_LABEL, b"").rstrip(b"\0").endswith(_LABEL_SUFFIX.encode())
        else:
            is_floating = length == 128 and flags & (_NO_DAD | _DEPRECATED | _PERMANENT) == _NO_DAD | _DEPRECATED
        found.append(HostAddress(ip, ip_network((ip, length), strict=False), device, scope == _GLOBAL, is_floating))
    return found


def links(addresses: list[HostAddress]) -> list[Link]:
    """Return the host's subnets in which ARP or NDP works, except those of containers. The narrowest come first."""
    found = []
    with socket.socket(type=socket.SOCK_DGRAM) as kernel:
        for each in (each for each in addresses if each.is_global and each.subnet.num_addresses > 2):
            try:
                if _CONTAINER_BRIDGE.fullmatch(name := socket.if_indextoname(each.device)):
                    continue
                asked = name.encode(errors="surrogateescape").ljust(40, b"\0")
                (flags,) = struct.unpack_from("=H", fcntl.ioctl(kernel, _GET_FLAGS, asked), 16)
                kind, mac = struct.unpack_from("=H6s", fcntl.ioctl(kernel, _GET_HARDWARE_ADDRESS, asked), 16)
            except OSError:
                continue  # The device has just been removed.
            if kind == _ETHERNET and not flags & _NO_ARP:
                found.append(Link(each.device, name, mac, bool(flags & _RUNNING), each.subnet))
    return sorted(found, key=lambda link: (link.subnet.num_addresses, not link.is_up))


def lan_subnets() -> tuple[str, ...]:
    """Return the subnets in which this host can hold a floating address."""
    return tuple(sorted(list(dict.fromkeys(str(link.subnet) for link in links(host_addresses())))[:SUBNETS_MAX]))


async def watch_subnets(known: tuple[str, ...], report: Callable[[tuple[str, ...]], None]) -> None:
    """Report each change of ``lan_subnets`` until cancelled. A host without any is only waiting for its address."""
    changed = asyncio.Event()

    def received(kind: int, body: bytes) -> None:
        if kind == LOST or _may_be_in_lan(body):
            changed.set()

    with closing(KernelEvents(subscribe(ADDRESSES), received)):
        while True:
            changed.clear()
            if (subnets := await asyncio.to_thread(lan_subnets)) and subnets != known:
                report(known := subnets)
            await changed.wait()
            await asyncio.sleep(SETTLE_S)


def _may_be_in_lan(address_event: bytes) -> bool:
    """The label of an IPv4 address is its device's name. Each new network of containers causes such an event."""
    label = attributes(address_event[_HEADER.size :]).get(_LABEL, b"").rstrip(b"\0").decode(errors="replace")
    return _HEADER.unpack_from(address_event)[3] == _GLOBAL and not _CONTAINER_BRIDGE.fullmatch(label)


def add_floating(ip: Ip, device: int, lifetime_s: int) -> None:
    """Add the address, or renew it. The kernel removes it after ``lifetime_s``."""
    values = {_LIFETIMES: struct.pack("=4I", lifetime_s if ip.version == 4 else 0, lifetime_s, 0, 0)}
    if ip.version == 4:
        # Programs that ask for the device's address by its name do not get one with another label.
        name = socket.if_indextoname(device).encode(errors="surrogateescape")
        values[_LABEL] = name[: 15 - len(_LABEL_SUFFIX)] + _LABEL_SUFFIX.encode() + b"\0"
    else:
        values[_FLAGS] = struct.pack("=I", _NO_DAD | _NO_PREFIX_ROUTE)
    _change(_NEW, _CREATE_OR_REPLACE, ip, device, values)


def remove_floating(address: HostAddress) -> None:
    _change(_DELETE, 0, address.ip, address.device, {})


def _change(kind: int, flags: int, ip: Ip, device: int, values: dict[int, bytes]) -> None:
    family, scope = (socket.AF_INET, _HOST) if ip.version == 4 else (socket.AF_INET6, _GLOBAL)
    body = _HEADER.pack(family, ip.max_prefixlen, 0, scope, device)
    for key, value in {_LOCAL: ip.packed, _ADDRESS: ip.packed, **values}.items():
        body += attribute(key, value)
    list(request(kind, REQUEST_WITH_ACK | flags, body, socket.NETLINK_ROUTE))


def can_bind_udp(host: str, port: int) -> bool:
    try:
        with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET, socket.SOCK_DGRAM) as probe:
            probe.bind((host, port))
    except OSError:
        return False
    return True
