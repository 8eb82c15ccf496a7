"""Sends requests to the kernel over netlink, by default to netfilter, in the calling thread's network namespace."""

from __future__ import annotations

import os
import socket
import struct
from collections.abc import Iterator
from typing import Final

# linux/netlink.h and linux/netfilter/nfnetlink.h
NETLINK_NETFILTER: Final = 12
REQUEST_WITH_ACK: Final = 0x05
REQUEST_ALL: Final = 0x301
FAMILY: Final = struct.pack("!BBH", socket.AF_INET, 0, 0)
"""The header that precedes the attributes of each request and response."""
_HEADER: Final = struct.Struct("=IHHII")
_ERROR: Final = 2
_DONE: Final = 3
_KIND_MASK: Final = 0x3FFF

_TIMEOUT_S: Final = 5.0
_SIZE_BYTES: Final = 1 << 16


def request(kind: int, flags: int, body: bytes, protocol: int = NETLINK_NETFILTER) -> Iterator[bytes]:
    """Send a request, and yield the kernel's response messages until the last. Raises ``OSError``."""
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, protocol) as kernel:
        kernel.settimeout(_TIMEOUT_S)
        kernel.send(_HEADER.pack(_HEADER.size + len(body), kind, flags, 0, 0) + body)
        while True:
            data = kernel.recv(_SIZE_BYTES)
            while data:
                size, message_type, _, _, _ = _HEADER.unpack_from(data)
                message, data = data[_HEADER.size : size], data[size:]
                if message_type == _ERROR and (failure := -struct.unpack_from("=i", message)[0]):
                    raise OSError(failure, f"the netlink request failed: {os.strerror(failure)}")
                if message_type in (_ERROR, _DONE):
                    return
                yield message


def attribute(kind: int, value: bytes) -> bytes:
    """Encode one netlink attribute."""
    return struct.pack("=HH", 4 + len(value), kind) + value + bytes(-len(value) % 4)


def attributes(data: bytes) -> dict[int, bytes]:
    """Return the values of consecutive netlink attributes by their type."""
    found = {}
    while data:
        size, kind = struct.unpack_from("=HH", data)
        found[kind & _KIND_MASK] = data[4:size]
        data = data[(size + 3) & ~3 :]
    return found
