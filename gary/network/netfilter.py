"""Sends requests to the kernel over netlink, by default to netfilter, in the calling thread's network namespace.

The DNS server runs this module too, so it imports little.
"""

from __future__ import annotations

import errno
import os
import socket
import struct
from collections.abc import Iterator

# linux/netlink.h and linux/netfilter/nfnetlink.h
NETLINK_NETFILTER = 12
REQUEST_WITH_ACK = 0x05
REQUEST_ALL = 0x301
FAMILY = struct.pack("!BBH", socket.AF_INET, 0, 0)
"""The header that precedes the attributes of each request and response."""
_HEADER = struct.Struct("=IHHII")
_ERROR = 2
_DONE = 3
_KIND_MASK = 0x3FFF

_TIMEOUT_S = 5.0
_SIZE_BYTES = 1 << 16


def request(kind: int, flags: int, body: bytes, protocol: int = NETLINK_NETFILTER) -> Iterator[bytes]:
    """Send a request, and yield the kernel's response messages until the last. Raises ``OSError``."""
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, protocol) as kernel:
        kernel.settimeout(_TIMEOUT_S)
        kernel.send(message(kind, flags, body))
        while True:
            data = kernel.recv(_SIZE_BYTES)
            while data:
                size, message_type, _, _, _ = _HEADER.unpack_from(data)
                response, data = data[_HEADER.size : size], data[size:]
                if message_type == _ERROR and (failure := -struct.unpack_from("=i", response)[0]):
                    raise OSError(failure, f"the netlink request failed: {os.strerror(failure)}")
                if message_type in (_ERROR, _DONE):
                    return
                yield response


def message(kind: int, flags: int, body: bytes) -> bytes:
    return _HEADER.pack(_HEADER.size + len(body), kind, flags, 0, 0) + body


def drain(kernel: socket.socket) -> bool:
    """Discard the messages that wait on a non-blocking socket, and return whether there were any."""
    has_any = False
    while True:
        try:
            kernel.recv(1)
        except BlockingIOError:
            return has_any
        except OSError as error:
            if error.errno != errno.ENOBUFS:  # There were more than the socket could hold.
                raise
        has_any = True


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
