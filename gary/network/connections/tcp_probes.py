"""Makes one end of an idle TCP connection send a packet, without knowing its sequence numbers.

A connected socket answers a SYN with an ACK (RFC 5961). If the other end still has the connection, nothing else
happens. Otherwise its kernel, or a firewall rule, answers that ACK with a valid reset.

Linux's conntrack takes four identical ACKs in a row for retransmissions, and then keeps the connection for only five
minutes of silence. Any packet in the other direction ends such a row, even the probe itself.

So the router raises that timeout to the usual five days. Every other NAT on the way sees a packet between two answers:
the host's probes pass its own NAT, and a server is probed together with its live client.
"""

from __future__ import annotations

import logging
import socket
import struct
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from gary.network.connections.conntrack import Direction
from gary.network.floating.host_addresses import Ip

_log = logging.getLogger(__name__)

_SYN, _ACK = 0x02, 0x10
_HOPS: Final = 64


@dataclass(frozen=True, slots=True)
class Probe:
    """A probe for the end that sends in the direction ``sent``.

    A client gets a SYN-ACK. Connection tracking, as in a NAT on the way, lets no plain SYN pass in that direction.
    """

    sent: Direction
    is_client: bool

    @property
    def packet(self) -> bytes:
        to, flags = self.sent.reverse, _SYN | _ACK if self.is_client else _SYN
        addresses = to.source.packed + to.target.packed
        start = struct.pack("!HHIIBBH", to.source_port, to.target_port, 0, 0, 5 << 4, flags, 1024)
        checksum = -(int.from_bytes(addresses + start) + socket.IPPROTO_TCP + 20) % 0xFFFF
        if to.target.version == 4:  # The kernel adds this header's checksum.
            header = struct.pack("!BBHHHBBH", 0x45, 0, 40, 0, 0, _HOPS, socket.IPPROTO_TCP, 0)
        else:
            header = struct.pack("!IHBB", 6 << 28, 20, socket.IPPROTO_TCP, _HOPS)
        return header + addresses + start + struct.pack("!HH", checksum, 0)


def send_probes(probes: Iterable[Probe]) -> None:
    """Send from the calling thread's network namespace. A probe can be lost, like any packet. Raises ``OSError``."""
    packets: dict[Ip, list[bytes]] = {}
    for probe in probes:
        packets.setdefault(probe.sent.source, []).append(probe.packet)
    for target, own in packets.items():
        # Packets that wait for ARP fill a socket's buffer, so each target has its own.
        family = socket.AF_INET if target.version == 4 else socket.AF_INET6
        with socket.socket(family, socket.SOCK_RAW | socket.SOCK_NONBLOCK, socket.IPPROTO_RAW) as raw:
            try:
                for packet in own:
                    raw.sendto(packet, (str(target), 0))
            except OSError as error:
                _log.debug("cannot probe the connections of %s: %s", target, error)
