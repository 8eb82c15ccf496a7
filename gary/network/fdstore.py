"""Takes the DNS sockets that Gary 0.2 left in systemd's file descriptor store.

After an upgrade they still occupy port 53, and hold the queries that arrived during the restart. See sd_notify(3) and
sd_listen_fds(3).
"""

from __future__ import annotations

import fcntl
import logging
import os
import socket
from typing import Final

_log = logging.getLogger(__name__)

_FIRST: Final = 3
"""The number of the first file descriptor that systemd passes to a service."""
_NAMESPACE_OF: Final = 0x894C  # SIOCGSKNS


def take_stored_sockets(name: str, namespace: int) -> list[socket.socket]:
    """Return the UDP and TCP socket that systemd stored under ``name``, if both are in this network namespace.

    Otherwise return an empty list. The sockets are removed from systemd's store, so later calls return an empty list.
    """
    if os.environ.get("LISTEN_PID") != str(os.getpid()):
        return []
    names = os.environ.pop("LISTEN_FDNAMES", "").split(":")
    found = [socket.socket(fileno=_FIRST + place) for place, entry in enumerate(names) if entry == name]
    if found:
        _remove_from_store(name)
    found.sort(key=lambda entry: entry.type is socket.SOCK_STREAM)
    if [entry.type for entry in found if _namespace_of(entry) == namespace] == [socket.SOCK_DGRAM, socket.SOCK_STREAM]:
        return found
    for entry in found:
        entry.close()
    return []


def _namespace_of(inside: socket.socket) -> int:
    """Return the inode number of a socket's network namespace."""
    namespace = fcntl.ioctl(inside, _NAMESPACE_OF)
    try:
        return os.fstat(namespace).st_ino
    finally:
        os.close(namespace)


def _remove_from_store(name: str) -> None:
    address = os.environ.get("NOTIFY_SOCKET", "")
    try:
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
            manager.connect(address.replace("@", "\0", 1) if address.startswith("@") else address)
            manager.send(f"FDSTOREREMOVE=1\nFDNAME={name}".encode())
    except OSError as error:
        _log.warning(
            "cannot remove the DNS sockets of an older Gary version from systemd's file descriptor store: %s", error
        )
