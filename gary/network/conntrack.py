"""Deletes stale conntrack entries, and resets TCP connections to hosts that are down.

The kernel sends a UDP client to the same replica for as long as the client keeps sending, so the entries of a removed
replica must be deleted. A TCP client that waits for a response never learns that the remote host is down, so its
connection must be reset; see ``end_connections``.
"""

from __future__ import annotations

import errno
import socket
import struct
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Network
from typing import Final

from gary.network.netfilter import FAMILY, REQUEST_ALL, REQUEST_WITH_ACK, attribute, attributes, request

# linux/netlink.h and linux/netfilter/nfnetlink_conntrack.h
_GET: Final = 0x0101
_DELETE: Final = 0x0102
_STATUS: Final = 3
_SEEN_REPLY: Final = 2
_MARK: Final = 8
_MARK_MASK: Final = 21
_ORIGINAL: Final = 1
_REPLY: Final = 2
_NESTED: Final = 0x8000


@dataclass(frozen=True, slots=True)
class Direction:
    """The addresses and ports of one direction of a conntrack flow, before NAT.

    With a virtual IP, the reply direction has other addresses than the original direction.
    """

    protocol: int
    source: IPv4Address
    source_port: int
    target: IPv4Address
    target_port: int

    @property
    def reverse(self) -> Direction:
        """The same addresses and ports with source and target swapped, as the sender expects them in a reply."""
        return Direction(self.protocol, self.target, self.target_port, self.source, self.source_port)


def delete_flows(marks: Iterable[int]) -> None:
    """Delete the conntrack entries with these marks in the calling thread's network namespace. Raises ``OSError``."""
    for mark in marks:
        body = FAMILY + attribute(_MARK, mark.to_bytes(4)) + attribute(_MARK_MASK, b"\xff" * 4)
        for _ in request(_DELETE, REQUEST_WITH_ACK, body):
            raise OSError("unexpected response from the kernel to a conntrack delete request")


def delete_misdirected_flows(targets: Mapping[int, int], destination: IPv4Address) -> None:
    """Delete the conntrack entries of UDP flows to published ports that bypass the current NAT rule.

    ``targets`` maps each host port to its correct port at ``destination``. Such a flow started before the rule existed,
    and would last for as long as its client keeps sending. Raises ``OSError``.
    """
    for flow in list(request(_GET, REQUEST_ALL, FAMILY)):
        parts = attributes(flow[len(FAMILY) :])
        original = _direction(parts[_ORIGINAL])
        if original.protocol != socket.IPPROTO_UDP or original.target_port not in targets:
            continue
        reply = _direction(parts[_REPLY])
        if (reply.source, reply.source_port) != (destination, targets[original.target_port]) and _is_local(original):
            _delete(parts[_ORIGINAL])


def delete_early_flows(address: IPv4Address) -> None:
    """Delete the unanswered flows that were sent to ``address`` before this host had it. Raises ``OSError``.

    They were not translated, so a published port would refuse every later packet from the same source port.
    """
    for flow in [each for each in request(_GET, REQUEST_ALL, FAMILY) if address.packed in each]:
        parts = attributes(flow[len(FAMILY) :])
        if _direction(parts[_ORIGINAL]).target == address and not int.from_bytes(parts[_STATUS]) & _SEEN_REPLY:
            _delete(parts[_ORIGINAL])


def _delete(original: bytes) -> None:
    with suppress(FileNotFoundError):  # The entry has just expired.
        list(request(_DELETE, REQUEST_WITH_ACK, FAMILY + attribute(_ORIGINAL | _NESTED, original)))


def _is_local(direction: Direction) -> bool:
    """Whether the flow's destination is an IP address of this host."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        try:
            probe.bind((str(direction.target), 0))
        except OSError as error:
            if error.errno != errno.EADDRNOTAVAIL:
                raise
            return False
    return True


def end_connections(gone: Sequence[IPv4Network]) -> None:
    """Reset the TCP connections through the router whose remote address is in ``gone``.

    Send the local socket a SYN from the remote address. The router's firewall rejects the socket's challenge ACK (RFC
    5961) with a reset, which closes the connection. Raises ``OSError``.
    """
    waiting = [
        side.reverse
        for flow in _flows()
        for side, other in (flow, reversed(flow))
        if side.protocol == socket.IPPROTO_TCP and any(other.source in subnet for subnet in gone)
    ]
    with socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_RAW) as raw:
        for direction in waiting:
            raw.sendto(syn_packet(direction), (str(direction.target), 0))


def _flows() -> Iterator[tuple[Direction, Direction]]:
    """Yield the original and the reply direction of every IPv4 conntrack entry."""
    for flow in request(_GET, REQUEST_ALL, FAMILY):
        parts = attributes(flow[len(FAMILY) :])
        yield _direction(parts[_ORIGINAL]), _direction(parts[_REPLY])


def _direction(data: bytes) -> Direction:
    parts = attributes(data)
    addresses, protocol = attributes(parts[1]), attributes(parts[2])
    return Direction(
        protocol=protocol[1][0],
        source=IPv4Address(addresses[1]),
        source_port=int.from_bytes(protocol.get(2, b""), "big"),
        target=IPv4Address(addresses[2]),
        target_port=int.from_bytes(protocol.get(3, b""), "big"),
    )


def syn_packet(direction: Direction) -> bytes:
    """Build a TCP SYN packet. A socket that is already connected responds with a challenge ACK (RFC 5961)."""
    addresses = direction.source.packed + direction.target.packed
    ports = struct.pack("!HH", direction.source_port, direction.target_port)
    rest = struct.pack("!IIBBHHH", 0, 0, 5 << 4, 0x02, 1024, 0, 0)
    checksummed = addresses + struct.pack("!HH", socket.IPPROTO_TCP, len(ports + rest)) + ports + rest
    total = sum(struct.unpack(f"!{len(checksummed) // 2}H", checksummed))
    checksum = ~(total + (total >> 16)) & 0xFFFF
    header = struct.pack("!BBHHHBBH", 0x45, 0, 40, 0, 0, 64, socket.IPPROTO_TCP, 0)  # the kernel adds its checksum
    return header + addresses + ports + rest[:-4] + struct.pack("!HH", checksum, 0)
