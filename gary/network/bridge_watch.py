"""Watches netlink for new Docker bridges. The engine creates one with a network's first container and on restart."""

from __future__ import annotations

import socket
from collections.abc import Callable, Iterable, Mapping
from typing import Final

from gary.network.kernel_events import LINKS, LOST, KernelEvents, subscribe
from gary.network.netfilter import attributes

# linux/rtnetlink.h and linux/if_link.h
_LINK_HEADER_BYTES: Final = 16
_LINK_NAME: Final = 3


class BridgeWatch:
    """A watcher that calls ``appeared`` with the watched bridge devices that were just created or recreated.

    It does no work while the host's network devices are unchanged. ``changes`` increases on every device change.
    """

    def __init__(self, appeared: Callable[[Mapping[str, str]], None]) -> None:
        self.changes = 0
        self._appeared = appeared
        self._ports: Mapping[str, str] = {}
        self._seen: dict[str, int] = {}
        self._events: KernelEvents | None = None

    def watch(self, ports: Mapping[str, str]) -> Mapping[str, str]:
        """Set the bridges to watch. ``ports`` maps each to its veth port.

        Return the new entries whose bridges already exist.
        """
        if self._events is None:
            self._events = KernelEvents(subscribe(LINKS), self._on_link_event)
            self.changes += 1  # Devices may have changed before the watch started.
        found = _device_indexes(ports.keys() - self._ports.keys())
        self._ports = ports
        self._seen = {name: index for name, index in self._seen.items() if name in ports} | found
        return {name: ports[name] for name in found}

    def present(self) -> Mapping[str, str]:
        """Return the watched entries whose bridges exist."""
        self._seen = _device_indexes(self._ports)
        return {name: self._ports[name] for name in self._seen}

    def close(self) -> None:
        if self._events is not None:
            self._events.close()
            self._events, self._ports, self._seen = None, {}, {}

    def _on_link_event(self, kind: int, body: bytes) -> None:
        """Recheck the watched bridges that a netlink event names, or all of them if events were lost."""
        self.changes += 1
        named = self._ports.keys() if kind == LOST else self._ports.keys() & {_device_name(body)}
        seen, present = {name: self._seen.pop(name, None) for name in named}, _device_indexes(named)
        self._seen |= present
        new = {name: self._ports[name] for name, index in present.items() if seen[name] != index}
        if new:
            self._appeared(new)


def _device_name(link_event: bytes) -> str:
    return attributes(link_event[_LINK_HEADER_BYTES:]).get(_LINK_NAME, b"").rstrip(b"\0").decode(errors="replace")


def _device_indexes(names: Iterable[str]) -> dict[str, int]:
    """Return the interface index of each named device that exists. A recreated device gets a new index."""
    found = {}
    for name in sorted(names):
        try:
            found[name] = socket.if_nametoindex(name)
        except OSError:
            continue  # The device does not exist.
    return found
