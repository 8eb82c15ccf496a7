"""Host diagnostics: free disk space, state directory permissions, DNS lookups and TCP connectivity checks."""

from __future__ import annotations

import asyncio
import os
import socket
import stat
from collections.abc import Iterator
from pathlib import Path

from gary.config import source_address
from gary.core.io.io_requests import DiskFacts
from gary.system import shares
from gary.text.host_and_port import join_address, split_address

DIAL_TIMEOUT_S = 2.0
_OTHER_USERS = stat.S_IRWXG | stat.S_IRWXO


def inspect_disk(state_dir: Path) -> DiskFacts:
    """Return the free space and inodes of the state directory's file system, and the paths open to other users."""
    try:
        system = os.statvfs(state_dir)
        exposed = tuple(f"{path} ({mode:04o})" for path, mode in _exposed(state_dir))
    except OSError as error:
        return DiskFacts(str(state_dir), failure=error.strerror or str(error))
    files = system.f_favail if system.f_files else None
    return DiskFacts(
        str(state_dir), system.f_bavail * system.f_frsize, files, exposed, silent_shares=tuple(shares.silent_shares())
    )


def _exposed(state_dir: Path) -> Iterator[tuple[Path, int]]:
    """Yield the path and mode of the state directory and of its direct entries, if other users can access them.

    Yields nothing if the state directory is private, because that protects everything in it. Files that containers
    mount are world-readable on purpose.
    """
    mode = stat.S_IMODE(state_dir.stat().st_mode)
    if not mode & _OTHER_USERS:
        return
    yield state_dir, mode
    for path in sorted(state_dir.iterdir()):
        try:
            mode = path.lstat().st_mode
        except FileNotFoundError:
            continue  # A running agent creates and deletes files.
        if (stat.S_ISREG(mode) or stat.S_ISDIR(mode)) and mode & _OTHER_USERS:
            yield path, stat.S_IMODE(mode)


async def resolved(endpoint: str) -> str:
    """Resolve the host name in ``HOST:PORT`` to an IP address. On failure, return ``endpoint`` unchanged."""
    try:
        host, port = split_address(endpoint)
        found = await asyncio.get_running_loop().getaddrinfo(host, port, type=socket.SOCK_DGRAM)
    except (ValueError, OSError):
        return endpoint
    addresses = (str(info[4][0]) for info in found)
    # An agent with both IP versions listens on IPv4 by default.
    return join_address(min(addresses, key=lambda ip: (not source_address(ip), ":" in ip)), port)


async def dial(address: str, ports: int) -> list[str]:
    """Connect to ``ports`` consecutive TCP ports, starting at ``address``. Return an error for each failure."""
    try:
        host, port = split_address(address)
    except ValueError as error:  # The address comes from another node and may be invalid.
        return [str(error)]
    reasons = await asyncio.gather(*(_connect(host, number) for number in range(port, port + ports)))
    return [reason for reason in reasons if reason]


async def try_port(address: str, port: int) -> str:
    """Return why TCP cannot reach ``port`` on the host of ``address``. Empty if it connects or is actively refused."""
    try:
        host, _ = split_address(address)
    except ValueError as error:
        return str(error)
    return await _connect(host, port, may_refuse=True)


async def _connect(host: str, port: int, *, may_refuse: bool = False) -> str:
    """Try a TCP connection. Return an error message, or an empty string on success."""
    try:
        async with asyncio.timeout(DIAL_TIMEOUT_S):
            _, writer = await asyncio.open_connection(host, port)
    except TimeoutError:
        reason = f"connection timed out after {DIAL_TIMEOUT_S:g} s"
    except (OSError, ValueError, OverflowError) as error:
        if may_refuse and isinstance(error, ConnectionRefusedError):
            return ""
        reason = os.strerror(error.errno).lower() if isinstance(error, OSError) and error.errno else str(error)
    else:
        writer.close()
        return ""
    return f"{join_address(host, port)}: {reason}"
