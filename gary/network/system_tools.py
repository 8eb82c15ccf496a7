"""Runs the programs that configure a host's network (``ip``, ``nft`` and ``wg``), with their input on stdin."""

from __future__ import annotations

import asyncio
import os
from asyncio.subprocess import PIPE
from collections.abc import Iterable
from typing import Final

from gary.network.base import NetworkFailed
from gary.system.syscalls import memfd_create
from gary.text.shell_commands import shell_command

PACKAGES: Final = {"ip": "iproute2", "nft": "nftables", "wg": "wireguard-tools", "nsenter": "util-linux"}
"""The required programs and the Debian packages that provide them."""
TIMEOUT_S: Final = 30.0
"""Timeout for one command. A busy kernel needs several seconds to remove a hundred devices."""


def missing(program: str) -> str:
    """Return the error message for a program that is not installed, with the package to install."""
    return f"{program} is not installed (Debian: {shell_command('apt install {}', PACKAGES.get(program, program))})"


async def run(*command: str, stdin: str = "") -> str:
    """Run a command and return its stdout. Raises ``NetworkFailed`` with its stderr if it fails."""
    input_fd = memfd_create("stdin")  # Not a pipe or disk file: wg opens its input by path, and it may hold a key.
    try:
        os.write(input_fd, stdin.encode())
        os.lseek(input_fd, 0, os.SEEK_SET)
        process = await asyncio.create_subprocess_exec(*command, stdin=input_fd, stdout=PIPE, stderr=PIPE)
    except FileNotFoundError as error:
        raise NetworkFailed(missing(command[0])) from error
    finally:
        os.close(input_fd)
    try:
        async with asyncio.timeout(TIMEOUT_S):
            stdout, stderr = await process.communicate()
    except TimeoutError as error:
        raise NetworkFailed(f"{' '.join(command)} timed out after {TIMEOUT_S:g} s and was killed") from error
    finally:
        if process.returncode is None:
            process.kill()
            await process.wait()
    if process.returncode:
        raise NetworkFailed(f"{' '.join(command)}: {_in_one_line(stderr) or f'exit code {process.returncode}'}")
    return stdout.decode(errors="replace")


async def ip(lines: Iterable[str], namespace: str = "") -> str:
    """Run ``ip`` commands as a batch that continues after errors. Return the output, one line of JSON per query.

    Raises ``NetworkFailed`` if any command failed.
    """
    where = ["-netns", namespace] if namespace else []
    return await run("ip", *where, "-json", "-force", "-batch", "-", stdin="\n".join(lines))


def table_removal(family: str, table: str) -> str:
    """Return ``nft -f`` input that deletes a table. It declares the table first, so a missing one is not an error."""
    return f"table {family} {table} {{\n}}\ndelete table {family} {table}\n"


def _in_one_line(stderr: bytes) -> str:
    """Join a command's stderr into one line, without the "Command failed" line numbers that ``ip -batch`` adds."""
    lines = stderr.decode(errors="replace").splitlines()
    return "; ".join(line.strip() for line in lines if line.strip() and not line.startswith("Command failed -:"))
