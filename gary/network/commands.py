"""Running the programs that change a host's network: ``ip``, ``nft`` and ``wg``. Each reads from a file what to do."""

from __future__ import annotations

import asyncio
import os
from asyncio.subprocess import PIPE
from collections.abc import Iterable
from typing import Final

from gary.network.base import NetworkFailed
from gary.syscalls import memfd_create

PACKAGES: Final = {"ip": "iproute2", "nft": "nftables", "wg": "wireguard-tools", "nsenter": "util-linux"}
"""All that is run, and the Debian packages that have it."""
TIMEOUT_S: Final = 30.0
"""To remove a hundred devices takes a busy kernel several seconds."""


def missing(program: str) -> str:
    """What is said of a program that is not there."""
    return f"{program} is not installed (Debian: apt install {PACKAGES.get(program, program)})"


async def run(*command: str, stdin: str = "") -> str:
    """Run a command to its end and give what it printed. Raises ``NetworkFailed`` with what it said."""
    given = memfd_create("stdin")  # no pipe: what is given may be a key, and wg opens its input by name
    try:
        os.write(given, stdin.encode())
        os.lseek(given, 0, os.SEEK_SET)
        process = await asyncio.create_subprocess_exec(*command, stdin=given, stdout=PIPE, stderr=PIPE)
    except FileNotFoundError as error:
        raise NetworkFailed(missing(command[0])) from error
    finally:
        os.close(given)
    try:
        async with asyncio.timeout(TIMEOUT_S):
            printed, said = await process.communicate()
    except TimeoutError as error:
        raise NetworkFailed(f"{' '.join(command)} took more than {TIMEOUT_S:g} s and was ended") from error
    finally:
        if process.returncode is None:
            process.kill()
            await process.wait()
    if process.returncode:
        raise NetworkFailed(f"{' '.join(command)}: {_in_one_line(said) or f'exit code {process.returncode}'}")
    return printed.decode(errors="replace")


async def ip(lines: Iterable[str], namespace: str = "") -> str:
    """Have ``ip`` do all of this, whatever becomes of each, and give what it printed: of what was asked, a line of JSON
    each. Raises ``NetworkFailed``.
    """
    where = ["-netns", namespace] if namespace else []
    return await run("ip", *where, "-json", "-force", "-batch", "-", stdin="\n".join(lines))


def _in_one_line(said: bytes) -> str:
    """What matters of it: ``ip`` also counts the lines of its input."""
    lines = said.decode(errors="replace").splitlines()
    return "; ".join(line.strip() for line in lines if line.strip() and not line.startswith("Command failed -:"))
