"""Manages the Linux network namespace that routes between a host's private networks and its peers."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Final, TypeVar

from gary.network.base import NetworkFailed
from gary.network.system_tools import ip, run
from gary.system.syscalls import setns

T = TypeVar("T")

_DIRECTORY: Final = Path("/run/netns")
"""The directory in which ``ip netns`` mounts named network namespaces."""
_NEW_NETWORK: Final = 0x40000000  # CLONE_NEWNET

_SETTINGS: Final = {
    "ipv4/ip_forward": "1",
    # Reverse path filtering stops a container from spoofing an address of another network.
    "ipv4/conf/all/rp_filter": "1",
    "ipv4/conf/default/rp_filter": "1",
    # Local traffic to a virtual IP must keep passing through the router, so send no ICMP redirects.
    "ipv4/conf/all/send_redirects": "0",
    "ipv4/conf/default/send_redirects": "0",
    # The router answers ARP requests for containers on other hosts.
    "ipv4/conf/default/proxy_arp": "1",
}
"""The sysctls of the router's namespace. Devices inherit the ``default`` values when they are moved into it."""
_REPEATED_ACK_TIMEOUT: Final = Path("/proc/sys/net/netfilter/nf_conntrack_tcp_timeout_max_retrans")
"""Conntrack takes the identical answers to ``tcp_probes`` for retransmissions, and would drop the entry in minutes."""
_IDLE_CONNECTION_S: Final = 5 * 86_400


class Namespace:
    """A named Linux network namespace. ``name`` is the name that ``ip netns`` shows."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.path = _DIRECTORY / name

    @property
    def identity(self) -> int:
        """The namespace's inode number, which changes if it is recreated. 0 if the namespace does not exist."""
        try:
            found = self.path.stat()
        except FileNotFoundError:
            return 0
        return found.st_ino if found.st_dev != _DIRECTORY.stat().st_dev else 0  # Unmounting leaves a plain file.

    async def create(self) -> None:
        """Create the namespace if it does not exist, and set its sysctls. Raises ``NetworkFailed``."""
        if not self.identity:
            self.path.unlink(missing_ok=True)
            await run("ip", "netns", "add", self.name)
        await self.inside(_set_up)

    async def remove(self) -> None:
        await run("ip", "netns", "delete", self.name)

    async def run(self, *command: str, stdin: str = "") -> str:
        """Run a command inside the network namespace and return its stdout. Raises ``NetworkFailed``."""
        return await run("nsenter", f"--net={self.path}", *command, stdin=stdin)

    async def ip(self, lines: Iterable[str]) -> str:
        """Run a batch of ``ip`` commands inside the network namespace and return their JSON output."""
        return await ip(lines, self.name)

    async def inside(self, function: Callable[[], T]) -> T:
        """Call ``function`` in a new thread that has entered the namespace. Sockets that it creates stay in the
        namespace.

        An ``OSError`` is raised as ``NetworkFailed``.
        """

        def enter_and_call() -> T:
            enter(self.path)
            return function()

        with ThreadPoolExecutor(1) as thread:  # This thread must never be reused for other work.
            try:
                return await asyncio.get_running_loop().run_in_executor(thread, enter_and_call)
            except OSError as error:
                raise NetworkFailed(f"an operation in the network namespace {self.name} failed: {error}") from error


def _set_up() -> None:
    for name, value in _SETTINGS.items():
        Path("/proc/sys/net", name).write_text(value)
    if _REPEATED_ACK_TIMEOUT.exists():  # If conntrack is not loaded yet, the next repair sets it.
        _REPEATED_ACK_TIMEOUT.write_text(str(_IDLE_CONNECTION_S))


def enter(path: Path) -> None:
    """Move the calling thread, and no other thread, into the network namespace at ``path``."""
    with path.open("rb") as namespace:
        setns(namespace.fileno(), _NEW_NETWORK)
