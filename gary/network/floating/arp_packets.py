"""Probes for an IP address on a LAN, and announces it: by ARP (RFC 5227) or by neighbour discovery (RFC 4861).

The functions block, and raise ``OSError``.
"""

from __future__ import annotations

import socket
import struct
import time
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from ipaddress import IPv4Address, IPv6Address
from typing import Final

from gary.network.floating.host_addresses import Ip, Link

PROBE_S: Final = 0.15
"""How long a probe waits for an answer."""
_PACKETS_MAX: Final = 10_000

_ARP: Final = 0x0806
_ARP_PACKET: Final = struct.Struct("!HHBBH6s4s6s4s")
_REQUEST, _REPLY = 1, 2
_BROADCAST: Final = b"\xff" * 6
_SOLICITATION, _ADVERTISEMENT = 135, 136
_ND_PACKET: Final = struct.Struct("!BBHI16sBB6s")
"""The kernel fills in the checksum. The one option is a MAC address."""
_SOURCE_MAC, _TARGET_MAC = 1, 2
_OVERRIDE: Final = 0x20000000
_SOLICITED_NODE: Final = IPv6Address("ff02::1:ff00:0")
_ALL_NODES: Final = "ff02::1"
UNKNOWN_MAC: Final = bytes(6)


def announce(link: Link, ip: Ip) -> None:
    """Make the LAN's machines send the traffic for ``ip`` to this host."""
    if isinstance(ip, IPv4Address):
        with _arp_socket(link) as lan:
            # Some routers accept only one of the two forms.
            _send_arp(lan, link, _REQUEST, ip.packed, bytes(6), ip)
            _send_arp(lan, link, _REPLY, ip.packed, link.mac, ip)
    else:
        with _nd_socket(link) as lan:
            packet = _ND_PACKET.pack(_ADVERTISEMENT, 0, 0, _OVERRIDE, ip.packed, _TARGET_MAC, 1, link.mac)
            lan.sendto(packet, (_ALL_NODES, 0, 0, link.index))


def probe(link: Link, ip: Ip, own_macs: Collection[bytes]) -> bytes | None:
    """Return the MAC address of another machine that answers for ``ip``. A probe changes no cache's entry for it."""
    if isinstance(ip, IPv4Address):
        with _arp_socket(link) as lan:
            _send_arp(lan, link, _REQUEST, bytes(4), bytes(6), ip)
            return _first_answer(lan, lambda packet: arp_sender(packet, ip), own_macs)
    with _nd_socket(link) as lan:
        packet = _ND_PACKET.pack(_SOLICITATION, 0, 0, 0, ip.packed, _SOURCE_MAC, 1, link.mac)
        lan.sendto(packet, (str(_SOLICITED_NODE + int(ip) % 2**24), 0, 0, link.index))
        return _first_answer(lan, lambda packet: advertiser(packet, ip), own_macs)


def arp_sender(packet: bytes, ip: IPv4Address) -> bytes | None:
    """Return the sender's MAC address if the ARP packet comes from ``ip``."""
    return packet[8:14] if len(packet) >= _ARP_PACKET.size and packet[14:18] == ip.packed else None


def advertiser(packet: bytes, ip: IPv6Address) -> bytes | None:
    """Return the MAC address in a neighbour advertisement for ``ip``, or ``UNKNOWN_MAC`` if it has none."""
    if packet[:1] != bytes([_ADVERTISEMENT]) or packet[8:24] != ip.packed:
        return None
    return packet[26:32] if len(packet) >= _ND_PACKET.size and packet[24] == _TARGET_MAC else UNKNOWN_MAC


def _first_answer(
    lan: socket.socket, sender_of: Callable[[bytes], bytes | None], own_macs: Collection[bytes]
) -> bytes | None:
    deadline = time.monotonic() + PROBE_S
    for _ in range(_PACKETS_MAX):
        # After the deadline, this still reads what has arrived, in case the thread has not run for a while.
        lan.settimeout(max(0.0, deadline - time.monotonic()))
        try:
            mac = sender_of(lan.recv(128))
        except (TimeoutError, BlockingIOError):
            break
        if mac is not None and mac not in own_macs:
            return mac
    return None


@contextmanager
def _arp_socket(link: Link) -> Iterator[socket.socket]:
    with socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM) as lan:
        lan.bind((link.name, _ARP))
        yield lan


def _send_arp(lan: socket.socket, link: Link, kind: int, sender: bytes, target_mac: bytes, target: IPv4Address) -> None:
    packet = _ARP_PACKET.pack(1, 0x0800, 6, 4, kind, link.mac, sender, target_mac, target.packed)
    lan.sendto(packet, (link.name, _ARP, 0, 0, _BROADCAST))


@contextmanager
def _nd_socket(link: Link) -> Iterator[socket.socket]:
    with socket.socket(socket.AF_INET6, socket.SOCK_RAW, socket.IPPROTO_ICMPV6) as lan:
        lan.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, link.name.encode(errors="surrogateescape"))
        lan.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_HOPS, 255)
        lan.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_LOOP, 0)
        yield lan
