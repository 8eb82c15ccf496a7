"""Lists the TCP connections to a floating address, and probes those of its former holders.

A list has each connection's client address, client port and server port, in network order. Functions raise ``OSError``.
"""

from __future__ import annotations

import socket
import struct
from ipaddress import ip_address
from typing import Final

from gary.network.connections.conntrack import Direction, open_connections
from gary.network.connections.tcp_probes import Probe, send_probes
from gary.network.floating.host_addresses import Ip

CLIENTS_MAX: Final = 10_000


def list_clients(ip: Ip) -> bytes:
    entry, family = _entry(ip), socket.AF_INET if ip.version == 4 else socket.AF_INET6
    sent = [each.original for each in open_connections([ip], family) if each.original.target == ip][:CLIENTS_MAX]
    return b"".join(sorted(entry.pack(each.source.packed, each.source_port, each.target_port) for each in sent))


def probe_clients(ip: Ip, clients: bytes) -> None:
    """Make each client send a packet to ``ip``. This host resets the connections that it does not have."""
    entry = _entry(ip)
    complete = clients[: min(len(clients) // entry.size, CLIENTS_MAX) * entry.size]
    send_probes(
        Probe(Direction(socket.IPPROTO_TCP, ip_address(client), client_port, ip, port), is_client=True)
        for client, client_port, port in entry.iter_unpack(complete)
    )


def _entry(ip: Ip) -> struct.Struct:
    return struct.Struct(f"!{len(ip.packed)}sHH")
