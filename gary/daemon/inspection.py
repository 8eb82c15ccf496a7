"""What can be seen of a host from outside of the agent: its disk, and whether an address answers."""

from __future__ import annotations

import asyncio
import os
import socket
import stat
from collections.abc import Iterator
from pathlib import Path

from gary.config import join_address, split_address
from gary.core.io_requests import DiskFacts

DIAL_TIMEOUT_S = 2.0
_OTHER_USERS = stat.S_IRWXG | stat.S_IRWXO


def inspect_disk(state_dir: Path) -> DiskFacts:
    """The state directory and its file system."""
    try:
        system = os.statvfs(state_dir)
        exposed = tuple(f"{path} ({mode:04o})" for path, mode in _exposed(state_dir))
    except OSError as error:
        return DiskFacts(str(state_dir), failure=error.strerror or str(error))
    files = system.f_favail if system.f_files else None
    return DiskFacts(str(state_dir), system.f_bavail * system.f_frsize, files, exposed)


def _exposed(state_dir: Path) -> Iterator[tuple[Path, int]]:
    """The state directory if other users can enter or list it, then its entries that they can read, with the modes.

    A closed directory protects everything in it. Files that containers mount are readable by all on purpose.
    """
    mode = stat.S_IMODE(state_dir.stat().st_mode)
    if not mode & _OTHER_USERS:
        return
    yield state_dir, mode
    for path in sorted(state_dir.iterdir()):
        try:
            mode = path.lstat().st_mode
        except FileNotFoundError:
            continue  # An agent that runs makes and removes files.
        if (stat.S_ISREG(mode) or stat.S_ISDIR(mode)) and mode & _OTHER_USERS:
            yield path, stat.S_IMODE(mode)


async def resolved(endpoint: str) -> str:
    """``endpoint`` with an IP address for its host's name; as it is if there is none, so that its user can say so."""
    try:
        host, port = split_address(endpoint)
        found = await asyncio.get_running_loop().getaddrinfo(host, port, type=socket.SOCK_DGRAM)
    except (ValueError, OSError):
        return endpoint
    first = min(found, key=lambda one: one[0] != socket.AF_INET)  # Agents listen on IPv4 by default.
    return join_address(str(first[4][0]), port)


async def dial(address: str, ports: int) -> list[str]:
    """Connect to all ``ports`` of a node, from that of its ``address`` on; why that failed, for each where it did."""
    try:
        host, port = split_address(address)
    except ValueError as error:  # It is as its node says, and that may say anything.
        return [str(error)]
    reasons = await asyncio.gather(*(_connect(host, number) for number in range(port, port + ports)))
    return [reason for reason in reasons if reason]


async def try_port(address: str, port: int) -> str:
    """See ``ProbePort``."""
    try:
        host, _ = split_address(address)
    except ValueError as error:
        return str(error)
    return await _connect(host, port, may_refuse=True)


async def _connect(host: str, port: int, *, may_refuse: bool = False) -> str:
    """Empty if it worked."""
    try:
        async with asyncio.timeout(DIAL_TIMEOUT_S):
            _, writer = await asyncio.open_connection(host, port)
    except TimeoutError:
        reason = f"no answer within {DIAL_TIMEOUT_S:g} s"
    except (OSError, ValueError, OverflowError) as error:
        if may_refuse and isinstance(error, ConnectionRefusedError):
            return ""
        reason = os.strerror(error.errno).lower() if isinstance(error, OSError) and error.errno else str(error)
    else:
        writer.close()
        return ""
    return f"{join_address(host, port)}: {reason}"
