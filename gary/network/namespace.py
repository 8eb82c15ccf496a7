"""The network namespace that is a host's router between its private networks and those of its peers."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Final, TypeVar

from gary.network.base import NetworkFailed
from gary.network.commands import ip, run
from gary.syscalls import setns

T = TypeVar("T")

_DIRECTORY: Final = Path("/run/netns")
"""Where ``ip netns`` keeps them."""
_NEW_NETWORK: Final = 0x40000000  # CLONE_NEWNET

_SETTINGS: Final = {
    "ipv4/ip_forward": "1",
    # A packet comes in where an answer to it would go out: no container speaks for another network's.
    "ipv4/conf/all/rp_filter": "1",
    "ipv4/conf/default/rp_filter": "1",
    # Containers of one host reach each other through it, too, by virtual addresses; they need not be told a better way.
    "ipv4/conf/all/send_redirects": "0",
    "ipv4/conf/default/send_redirects": "0",
    # It answers for the containers that are on other hosts.
    "ipv4/conf/default/proxy_arp": "1",
}
"""Devices take over what is the default when they come in."""


class Namespace:
    """``name``: as ``ip netns`` shows it."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.path = _DIRECTORY / name

    @property
    def identity(self) -> int:
        """Another number for each that ever had this name; 0: there is none."""
        try:
            found = self.path.stat()
        except FileNotFoundError:
            return 0
        return found.st_ino if found.st_dev != _DIRECTORY.stat().st_dev else 0  # a file remains where one was unmounted

    async def make(self) -> None:
        """Make it if it is not there, and set it up. Raises ``NetworkFailed``."""
        if not self.identity:
            self.path.unlink(missing_ok=True)
            await run("ip", "netns", "add", self.name)
        await self.inside(_set_up)

    async def remove(self) -> None:
        await run("ip", "netns", "delete", self.name)

    async def run(self, *command: str, stdin: str = "") -> str:
        """Run a command in it. Raises ``NetworkFailed``."""
        return await run("nsenter", f"--net={self.path}", *command, stdin=stdin)

    async def ip(self, lines: Iterable[str]) -> str:
        """``commands.ip`` in it."""
        return await ip(lines, self.name)

    async def inside(self, function: Callable[[], T]) -> T:
        """Call it in a thread of its own that has entered the namespace: the sockets that it makes stay in there.

        Raises ``NetworkFailed`` for an ``OSError``.
        """

        def enter_and_call() -> T:
            enter(self.path)
            return function()

        with ThreadPoolExecutor(1) as thread:  # no other work may ever come to it
            try:
                return await asyncio.get_running_loop().run_in_executor(thread, enter_and_call)
            except OSError as error:
                raise NetworkFailed(f"in the network namespace {self.name}: {error}") from error


def _set_up() -> None:
    for name, value in _SETTINGS.items():
        Path("/proc/sys/net", name).write_text(value)


def enter(path: Path) -> None:
    """Have the calling thread, and no other, work in the network namespace at ``path`` from now on."""
    with path.open("rb") as namespace:
        setns(namespace.fileno(), _NEW_NETWORK)
