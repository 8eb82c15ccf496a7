"""What can be seen of a host from outside of the agent: its disk, and whether an address answers."""

from __future__ import annotations

import asyncio
import os
import socket
import stat
from collections.abc import Iterator
from pathlib import Path

from gary.config import SOCKET_MODE, join_address, split_address
from gary.core.questions import DiskFacts

DIAL_TIMEOUT_S = 2.0
ENTRIES_MAX = 10_000
"""Of a state directory; what is beyond them is not looked at."""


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
    """What others than its owner may use, with its mode. The socket may be for a group."""
    for number, path in enumerate(_entries(state_dir)):
        if number == ENTRIES_MAX:
            return
        try:
            found = path.lstat()
        except FileNotFoundError:
            continue  # An agent that runs makes and removes files.
        mode = stat.S_IMODE(found.st_mode)
        allowed = SOCKET_MODE if stat.S_ISSOCK(found.st_mode) else 0o700
        if not stat.S_ISLNK(found.st_mode) and mode & ~allowed:
            yield path, mode


def _entries(directory: Path) -> Iterator[Path]:
    yield directory
    for parent, directories, files in os.walk(directory):
        yield from (Path(parent) / name for name in (*directories, *files))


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
    """See ``TryPort``."""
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
