"""Watches netlink for new Docker bridges. The engine creates one with a network's first container and on restart."""

from __future__ import annotations

import asyncio
import errno
import socket
from collections.abc import Callable, Iterable, Mapping
from typing import Final

_LINKS: Final = 1  # RTMGRP_LINK
_SIZE_BYTES: Final = 65536


class BridgeWatch:
    """A watcher that calls ``appeared`` with the watched bridge devices that were just created or recreated.

    It does no work while the host's network devices are unchanged. ``changes`` increases on every device change.
    """

    def __init__(self, appeared: Callable[[Mapping[str, str]], None]) -> None:
        self.changes = 0
        self._appeared = appeared
        self._ports: Mapping[str, str] = {}
        self._seen: dict[str, int] = {}
        self._socket: socket.socket | None = None

    def watch(self, ports: Mapping[str, str]) -> Mapping[str, str]:
        """Set the bridges to watch. ``ports`` maps each to its veth port. Return the entries whose bridges exist."""
        if self._socket is None:
            self._socket = socket.socket(
                socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_NONBLOCK, socket.NETLINK_ROUTE
            )
            self.changes += 1  # Devices may have changed before the watch started.
            self._socket.bind((0, _LINKS))
            asyncio.get_running_loop().add_reader(self._socket, self._on_link_event)
        self._ports = ports
        self._seen = _device_indexes(ports)
        return {name: ports[name] for name in self._seen}

    def close(self) -> None:
        if self._socket is not None:
            asyncio.get_running_loop().remove_reader(self._socket)
            self._socket.close()
            self._socket = None

    def _on_link_event(self) -> None:
        """Recheck the watched bridges after a netlink event. The event is not parsed, because events can be lost."""
        assert self._socket is not None
        _drain(self._socket)
        self.changes += 1
        seen, self._seen = self._seen, _device_indexes(self._ports)
        new = {name: self._ports[name] for name, index in self._seen.items() if seen.get(name) != index}
        if new:
            self._appeared(new)


def _drain(messages: socket.socket) -> None:
    while True:
        try:
            messages.recv(_SIZE_BYTES)
        except BlockingIOError:
            return
        except OSError as error:
            if error.errno != errno.ENOBUFS:  # ENOBUFS only means that messages were lost.
                raise


def _device_indexes(names: Iterable[str]) -> dict[str, int]:
    """Return the interface index of each named device that exists. A recreated device gets a new index."""
    found = {}
    for name in sorted(names):
        try:
            found[name] = socket.if_nametoindex(name)
        except OSError:
            continue  # The device does not exist.
    return found
