"""Flows that the kernel remembers, where it has to be told that one of the ends has gone.

It sends a UDP client to the same replica for as long as that client goes on asking. And who waits for an answer over
TCP hears nothing of a host that was lost: with this end of the connection it gets a question from the other one, as if
that began anew. What it says to it meets the firewall, which ends the connection.
"""

from __future__ import annotations

import errno
import os
import socket
import struct
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Network
from typing import Final

_NETLINK_NETFILTER: Final = 12
_PATIENCE_S: Final = 5.0
_SIZE_BYTES: Final = 1 << 16

# linux/netlink.h and linux/netfilter/nfnetlink_conntrack.h
_HEADER: Final = struct.Struct("=IHHII")
_ERROR: Final = 2
_DONE: Final = 3
_REQUEST_WITH_ANSWER: Final = 0x05
_REQUEST_ALL: Final = 0x301
_GET: Final = 0x0101
_DELETE: Final = 0x0102
_FAMILY: Final = struct.pack("!BBH", socket.AF_INET, 0, 0)
_MARK: Final = 8
_MARK_MASK: Final = 21
_ASKED: Final = 1
_ANSWERED: Final = 2
_NESTED: Final = 0x8000
_KIND_MASK: Final = 0x3FFF


@dataclass(frozen=True, slots=True)
class Direction:
    """One direction of a flow, as it arrives. What comes back may have other addresses, if a virtual one was asked."""

    protocol: int
    source: IPv4Address
    source_port: int
    target: IPv4Address
    target_port: int

    @property
    def back(self) -> Direction:
        """What its source would hear from whom it has asked."""
        return Direction(self.protocol, self.target, self.target_port, self.source, self.source_port)


def forget_flows(marks: Iterable[int]) -> None:
    """Forget the flows with these marks in the namespace of the calling thread. Raises ``OSError``."""
    for mark in marks:
        body = _FAMILY + _number(_MARK, mark) + _number(_MARK_MASK, 0xFFFFFFFF)
        for _ in _netlink_request(_DELETE, _REQUEST_WITH_ANSWER, body):
            raise OSError("the kernel has answered something else than was asked")


def forget_misdirected(targets: Mapping[int, int], destination: IPv4Address) -> None:
    """Forget the UDP flows to these ports of the host that do not lead to their target port at ``destination``.

    Such a flow began before the port's rule was there, and lasts as long as its client sends. Raises ``OSError``.
    """
    for flow in list(_netlink_request(_GET, _REQUEST_ALL, _FAMILY)):
        parts = _attributes(flow[len(_FAMILY) :])
        asked = _direction(parts[_ASKED])
        if asked.protocol != socket.IPPROTO_UDP or asked.target_port not in targets:
            continue
        answered = _direction(parts[_ANSWERED])
        if (answered.source, answered.source_port) != (destination, targets[asked.target_port]) and _is_local(asked):
            body = _FAMILY + struct.pack("=HH", 4 + len(parts[_ASKED]), _ASKED | _NESTED) + parts[_ASKED]
            with suppress(FileNotFoundError):  # it has just expired
                list(_netlink_request(_DELETE, _REQUEST_WITH_ANSWER, body))


def _is_local(direction: Direction) -> bool:
    """Whether its target is an address of this host."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as trial:
        try:
            trial.bind((str(direction.target), 0))
        except OSError as error:
            if error.errno != errno.EADDRNOTAVAIL:
                raise
            return False
    return True


def end_connections(gone: Sequence[IPv4Network]) -> None:
    """Have the ends in the namespace's networks of TCP connections speak up, if the others have been in ``gone``.

    Raises ``OSError``.
    """
    waiting = [
        one.back
        for flow in _flows()
        for one, other in (flow, reversed(flow))
        if one.protocol == socket.IPPROTO_TCP and any(other.source in subnet for subnet in gone)
    ]
    with socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_RAW) as wire:
        for direction in waiting:
            wire.sendto(syn_packet(direction), (str(direction.target), 0))


def _flows() -> Iterator[tuple[Direction, Direction]]:
    """What was asked, and what is answered."""
    for flow in _netlink_request(_GET, _REQUEST_ALL, _FAMILY):
        parts = _attributes(flow[len(_FAMILY) :])
        yield _direction(parts[_ASKED]), _direction(parts[_ANSWERED])


def _direction(data: bytes) -> Direction:
    parts = _attributes(data)
    addresses, protocol = _attributes(parts[1]), _attributes(parts[2])
    return Direction(
        protocol=protocol[1][0],
        source=IPv4Address(addresses[1]),
        source_port=int.from_bytes(protocol.get(2, b""), "big"),
        target=IPv4Address(addresses[2]),
        target_port=int.from_bytes(protocol.get(3, b""), "big"),
    )


def syn_packet(direction: Direction) -> bytes:
    """The packet that begins a TCP connection. Whoever has one already answers with what it last heard (RFC 5961)."""
    addresses = direction.source.packed + direction.target.packed
    ports = struct.pack("!HH", direction.source_port, direction.target_port)
    rest = struct.pack("!IIBBHHH", 0, 0, 5 << 4, 0x02, 1024, 0, 0)
    whole = addresses + struct.pack("!HH", socket.IPPROTO_TCP, len(ports + rest)) + ports + rest
    total = sum(struct.unpack(f"!{len(whole) // 2}H", whole))
    checksum = ~(total + (total >> 16)) & 0xFFFF
    header = struct.pack("!BBHHHBBH", 0x45, 0, 40, 0, 0, 64, socket.IPPROTO_TCP, 0)  # the kernel adds its checksum
    return header + addresses + ports + rest[:-4] + struct.pack("!HH", checksum, 0)


def _netlink_request(kind: int, flags: int, body: bytes) -> Iterator[bytes]:
    """Ask the kernel, and give all that it answers before it says that this was all. Raises ``OSError``."""
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, _NETLINK_NETFILTER) as kernel:
        kernel.settimeout(_PATIENCE_S)
        kernel.send(_HEADER.pack(_HEADER.size + len(body), kind, flags, 0, 0) + body)
        while True:
            data = kernel.recv(_SIZE_BYTES)
            while data:
                size, said, _, _, _ = _HEADER.unpack_from(data)
                message, data = data[_HEADER.size : size], data[size:]
                if said == _ERROR and (failure := -struct.unpack_from("=i", message)[0]):
                    raise OSError(failure, f"about its flows the kernel says: {os.strerror(failure)}")
                if said in (_ERROR, _DONE):
                    return
                yield message


def _attributes(data: bytes) -> dict[int, bytes]:
    found = {}
    while data:
        size, kind = struct.unpack_from("=HH", data)
        found[kind & _KIND_MASK] = data[4:size]
        data = data[(size + 3) & ~3 :]
    return found


def _number(kind: int, number: int) -> bytes:
    return struct.pack("=HH", 8, kind) + struct.pack("!I", number)
