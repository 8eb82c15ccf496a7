"""Lists, marks and deletes the conntrack entries of the calling thread's network namespace.

The kernel sends a UDP client to the same replica for as long as the client keeps sending, so the entries of a removed
replica must be deleted.
"""

from __future__ import annotations

import errno
import re
import socket
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import reduce
from ipaddress import IPv4Address, ip_address
from operator import and_
from typing import Final

from gary.network.floating.host_addresses import Ip
from gary.network.netfilter import FAMILY, REQUEST_ALL, REQUEST_WITH_ACK, attribute, attributes, request

# linux/netlink.h and linux/netfilter/nfnetlink_conntrack.h
_UPDATE: Final = 0x0100
_GET: Final = 0x0101
_DELETE: Final = 0x0102
_STATUS: Final = 3
_SEEN_REPLY: Final = 2
_PROTOCOL_INFO: Final = 4
_MARK: Final = 8
_MARK_MASK: Final = 21
_ALL_BITS: Final = 0xFFFFFFFF
_ORIGINAL: Final = 1
_REPLY: Final = 2
_NESTED: Final = 0x8000
_OPEN: Final = re.compile(b"|".join(re.escape(attribute(1, bytes([state]))) for state in (3, 4, 5)))
"""Matches the TCP states ESTABLISHED, FIN_WAIT and CLOSE_WAIT."""
_CLOSED: Final = (bytes([7]), bytes([8]))
"""The TCP states TIME_WAIT and CLOSE. The kernel keeps the first for two minutes."""

_RESET_CLIENT, _RESET_SERVER = 0x67000000, 0x67000001
"""No private address has one of these numbers, so no replica has such a mark."""
ENDED_RULES: Final = "; ".join(
    f"ct mark {mark} tcp flags & (syn | ack) == syn ct mark set 0; "
    f"ct mark {mark} ct direction {direction} tcp flags & (syn | rst) == 0 reject with tcp reset"
    for mark, direction in ((_RESET_CLIENT, "original"), (_RESET_SERVER, "reply"))
)
"""The nftables rules for ``mark_ended``. A new connection from the same port can inherit the entry."""


@dataclass(frozen=True, slots=True)
class Direction:
    """The addresses and ports of one direction of a conntrack flow, before NAT.

    With a virtual IP, the reply direction has other addresses than the original direction.
    """

    protocol: int
    source: Ip
    source_port: int
    target: Ip
    target_port: int

    @property
    def reverse(self) -> Direction:
        """The same addresses and ports with source and target swapped, as the sender expects them in a reply."""
        return Direction(self.protocol, self.target, self.target_port, self.source, self.source_port)


@dataclass(frozen=True, slots=True)
class Connection:
    """A tracked connection. ``key`` identifies its entry."""

    original: Direction
    reply: Direction
    key: bytes

    @property
    def client(self) -> Ip:
        return self.original.source

    @property
    def server(self) -> Ip:
        return self.reply.source


def delete_flows(marks: Collection[int]) -> None:
    """Delete the conntrack entries with these marks in the calling thread's network namespace. Raises ``OSError``.

    Each request walks the kernel's whole hash table. So one listing first tells which of several marks are in use.
    """
    for mark in _marks_in_use(marks) if len(marks) > 2 else marks:
        for _ in request(_DELETE, REQUEST_WITH_ACK, _with_mark(mark, _ALL_BITS)):
            raise OSError("unexpected response from the kernel to a conntrack delete request")


def _marks_in_use(marks: Collection[int]) -> set[int]:
    """The kernel lists only the entries with the bits that all marks have, which leaves out the unmarked majority."""
    common = reduce(and_, marks)
    flows = request(_GET, REQUEST_ALL, _with_mark(common, common))
    return {int.from_bytes(attributes(flow[len(FAMILY) :]).get(_MARK, b"")) for flow in flows}.intersection(marks)


def _with_mark(mark: int, mask: int) -> bytes:
    return FAMILY + attribute(_MARK, mark.to_bytes(4)) + attribute(_MARK_MASK, mask.to_bytes(4))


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


def open_connections(among: Collection[Ip] | None, family: int = socket.AF_INET) -> list[Connection]:
    """List the TCP connections with an address in ``among``, or all for None. Raises ``OSError``.

    The result may include others, because a search in the raw entries is much faster than parsing them.
    """
    if among is not None and not among:
        return []
    wanted = re.compile(b"|".join(re.escape(address.packed) for address in among or ()))
    flows = request(_GET, REQUEST_ALL, bytes([family]) + FAMILY[1:])
    entries = (attributes(flow[len(FAMILY) :]) for flow in flows if _OPEN.search(flow) and wanted.search(flow))
    found = (Connection(_direction(each[_ORIGINAL]), _direction(each[_REPLY]), each[_ORIGINAL]) for each in entries)
    return [each for each in found if each.original.protocol == socket.IPPROTO_TCP]


def recent_flows() -> Iterator[tuple[Connection, bool]]:
    """Yield each tracked IPv4 flow of any protocol, and whether it is closed. Raises ``OSError``."""
    for flow in request(_GET, REQUEST_ALL, FAMILY):
        parts = attributes(flow[len(FAMILY) :])
        tcp = attributes(attributes(parts.get(_PROTOCOL_INFO, b"")).get(1, b""))
        yield (
            Connection(_direction(parts[_ORIGINAL]), _direction(parts[_REPLY]), parts[_ORIGINAL]),
            tcp.get(1) in _CLOSED,
        )


def mark_ended(connection: Connection, *, for_client: bool) -> None:
    """Make ``ENDED_RULES`` answer each further packet from one end of an IPv4 connection with a reset.

    A reset of the other end would close the entry, perhaps before this end can be reached. Raises ``OSError``.
    """
    mark = _RESET_CLIENT if for_client else _RESET_SERVER
    body = FAMILY + attribute(_ORIGINAL | _NESTED, connection.key) + attribute(_MARK, mark.to_bytes(4))
    with suppress(FileNotFoundError):  # The entry has just expired.
        list(request(_UPDATE, REQUEST_WITH_ACK, body))


def _direction(data: bytes) -> Direction:
    parts = attributes(data)
    addresses, protocol = attributes(parts[1]), attributes(parts[2])
    return Direction(
        protocol=protocol[1][0],
        source=ip_address(addresses.get(1) or addresses[3]),
        source_port=int.from_bytes(protocol.get(2, b""), "big"),
        target=ip_address(addresses.get(2) or addresses[4]),
        target_port=int.from_bytes(protocol.get(3, b""), "big"),
    )
