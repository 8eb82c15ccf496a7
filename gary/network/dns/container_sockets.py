"""Opens sockets in a container's network namespace, so that its routes and its firewall apply to them.

The namespace is found through the kernel alone, because a container may restart while the agent is down. An address
does not identify it: a VPN can give any address to a container of another application. So the namespace must also be
connected to the network's bridge. No namespace is kept open, since that would keep its devices after the container.
"""

from __future__ import annotations

import ctypes
import os
import socket
import struct
import sys
from collections.abc import Iterator
from io import FileIO
from time import monotonic

from gary.network.netfilter import REQUEST_ALL, REQUEST_WITH_ACK, attribute, attributes, request

_LIBC = ctypes.CDLL(None, use_errno=True)
_CLONE_NEWNET = 0x40000000
# linux/rtnetlink.h, linux/if_link.h and linux/net_namespace.h
_RTM_GETLINK, _RTM_GETNSID = 18, 90
_IFLA_MASTER, _IFLA_LINK_NETNSID = 10, 37
_NETNSA_NSID, _NETNSA_FD = 1, 3
_LINK_HEADER, _NSID_HEADER = bytes(16), bytes(4)

_SEARCH_INTERVAL_S = 0.1
"""The pause after a search for a container has failed. A container can leave many queries behind when it exits."""
_REMEMBERED_MAX = 4096


class ContainerSockets:
    """Opens sockets for the containers of this host, and remembers one process of each."""

    def __init__(self) -> None:
        self._found: dict[str, tuple[str, int]] = {}
        """The path and the inode number of the namespace of each address."""
        self._search_at: dict[str, float] = {}

    def open(self, bridge: str, address: str, family: int, kind: int) -> socket.socket:
        """Return a new socket of the container that has ``address`` on ``bridge``. Raises ``OSError``."""
        if address in self._found:
            if opened := _open_if_owner(*self._found[address], address, family, kind):
                return opened
            del self._found[address]
        if len(self._found) + len(self._search_at) >= _REMEMBERED_MAX:
            self._found, self._search_at = {}, {}
        if monotonic() >= self._search_at.get(address, 0.0):
            for namespace in _namespaces_on(bridge):
                if opened := _open_if_owner(*namespace, address, family, kind):
                    self._found[address] = namespace
                    return opened
            self._search_at[address] = monotonic() + _SEARCH_INTERVAL_S
        raise ProcessLookupError(f"no container on {bridge} has the address {address}")


def _namespaces_on(bridge: str) -> Iterator[tuple[str, int]]:
    """Yield the path and the inode number of the network namespace of each process that is connected to ``bridge``."""
    ports = _LINK_HEADER + attribute(_IFLA_MASTER, struct.pack("=I", socket.if_nametoindex(bridge)))
    links = request(_RTM_GETLINK, REQUEST_ALL, ports, socket.NETLINK_ROUTE)
    peers = {attributes(link[len(_LINK_HEADER) :]).get(_IFLA_LINK_NETNSID) for link in links}
    ids: dict[int, bytes] = {}
    for pid in filter(str.isdecimal, os.listdir("/proc")):  # noqa: PTH208 - pathlib costs memory
        if namespace := _open_namespace(path := f"/proc/{pid}/ns/net"):
            with namespace:
                if (inode := os.fstat(namespace.fileno()).st_ino) not in ids:
                    ids[inode] = _id_of(namespace)
            if ids[inode] in peers:
                yield path, inode


def _id_of(namespace: FileIO) -> bytes:
    """Return the number by which the host's devices refer to ``namespace``."""
    body = _NSID_HEADER + attribute(_NETNSA_FD, struct.pack("=I", namespace.fileno()))
    (response,) = request(_RTM_GETNSID, REQUEST_WITH_ACK, body, socket.NETLINK_ROUTE)
    return attributes(response[len(_NSID_HEADER) :])[_NETNSA_NSID]


def _open_namespace(path: str) -> FileIO | None:
    try:
        return FileIO(path)
    except (FileNotFoundError, ProcessLookupError, PermissionError):  # Each can mean that the process has exited.
        return None


def _open_if_owner(path: str, inode: int, address: str, family: int, kind: int) -> socket.socket | None:
    """Open a socket in the namespace at ``path``, if that is still the same one and has ``address``."""
    if (namespace := _open_namespace(path)) is None:
        return None
    with namespace, FileIO("/proc/thread-self/ns/net") as host:
        if os.fstat(namespace.fileno()).st_ino != inode:
            return None
        if _LIBC.setns(namespace.fileno(), _CLONE_NEWNET):
            raise OSError(ctypes.get_errno(), "cannot enter the network namespace", path)
        try:
            return socket.socket(family, kind) if _is_local(address) else None
        finally:
            if _LIBC.setns(host.fileno(), _CLONE_NEWNET):  # All further queries would pass through this container.
                sys.exit(f"cannot return to the host's network namespace: {os.strerror(ctypes.get_errno())}")


def _is_local(address: str) -> bool:
    """Whether this namespace has ``address``. This sends nothing. Binding proves nothing under ``ip_nonlocal_bind``."""
    with socket.socket(type=socket.SOCK_DGRAM) as probe:
        return probe.connect_ex((address, 1)) == 0 and probe.getsockname()[0] == address
