"""Processes that outlive whoever started them: making them, knowing them again, ending them. Linux only.

A process is known by its pid together with the tick at which it started and the boot it started in, so that a pid that
was used again is never mistaken for it. Its end is awaited through a pidfd, which works for children and for others.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from gary.runtime.host import ports_in
from gary.syscalls import pidfd_open, spawn_session

MARKER: Final = "GARY_CONTAINER"
"""The variable that all processes of a container inherit; by it those are found that have left its session."""

_PROC: Final = Path("/proc")


@dataclass(frozen=True, slots=True)
class Identity:
    """One process, for ever."""

    pid: int
    started_ticks: int
    boot: str


@dataclass(frozen=True, slots=True)
class ProcessStatus:
    """What ``/proc/<pid>/stat`` says, as far as it is needed here."""

    state: str
    parent: int
    session: int
    started_ticks: int

    @property
    def has_ended(self) -> bool:
        return self.state in ("Z", "X", "x")


def parse_status(text: str) -> ProcessStatus | None:
    """Read ``/proc/<pid>/stat``. The program's name is in parentheses and may hold anything, even those."""
    fields = text.rpartition(")")[2].split()
    try:
        return ProcessStatus(fields[0], int(fields[1]), int(fields[3]), int(fields[19]))
    except (IndexError, ValueError):
        return None


def status(pid: int) -> ProcessStatus | None:
    """None: there is no such process."""
    try:
        return parse_status(_PROC.joinpath(str(pid), "stat").read_text(errors="replace"))
    except OSError:
        return None  # it ended, perhaps while its file was being read


def boot() -> str:
    return _PROC.joinpath("sys/kernel/random/boot_id").read_text().strip()


def identify(pid: int) -> Identity | None:
    found = status(pid)
    return None if found is None else Identity(pid, found.started_ticks, boot())


def is_alive(process: Identity) -> bool:
    found = status(process.pid)
    return (
        found is not None
        and not found.has_ended
        and found.started_ticks == process.started_ticks
        and boot() == process.boot
    )


def age_s(process: Identity) -> float:
    """How long ago it started, also if the clock was set meanwhile."""
    return time.clock_gettime(time.CLOCK_BOOTTIME) - process.started_ticks / os.sysconf("SC_CLK_TCK")


def spawn(argv: Sequence[str], environment: Mapping[str, str], stdout: Path, stderr: Path) -> Identity:
    """Start ``argv`` as the leader of a session of its own; what it writes goes on the files. Raises ``OSError``."""
    append = os.O_WRONLY | os.O_CREAT | os.O_APPEND
    opened = {0: (Path(os.devnull), os.O_RDONLY), 1: (stdout, append), 2: (stderr, append)}
    pid = spawn_session(argv, environment, opened, closed=_inheritable())
    process = identify(pid)
    assert process is not None, "a child stays in /proc until it is reaped"
    # The kernel lets us go on in the midst of its exec, a moment before the new program's environment can be read.
    while MARKER in environment and not _environment(pid) and is_alive(process):
        os.sched_yield()
    return process


def _environment(pid: int) -> bytes:
    """Empty in the midst of an exec, and for what has ended or is somebody else's."""
    try:
        return _PROC.joinpath(str(pid), "environ").read_bytes()
    except OSError:
        return b""


def _inheritable() -> list[int]:
    """Files that a library left open to children: a container would hold the agent's ports beyond its death."""
    found: list[int] = []
    for name in os.listdir("/proc/self/fd"):  # noqa: PTH208 - names are all that is needed
        with contextlib.suppress(OSError):  # the listing's own descriptor has gone
            if int(name) > 2 and os.get_inheritable(int(name)):
                found.append(int(name))
    return found


async def ended(process: Identity) -> None:
    """Return when it has ended; at once if it has already."""
    try:
        descriptor = pidfd_open(process.pid)
    except ProcessLookupError:
        return
    loop = asyncio.get_running_loop()
    over = asyncio.Event()
    try:
        if is_alive(process):  # else the descriptor may be that of a later process with the same pid
            loop.add_reader(descriptor, over.set)
            await over.wait()
    finally:
        loop.remove_reader(descriptor)
        os.close(descriptor)


def reap(process: Identity) -> int | None:
    """Let go of a child that has ended and give its exit code; None for one that is not our child or runs on."""
    found = status(process.pid)
    if found is None or found.started_ticks != process.started_ticks or found.parent != os.getpid():
        return None
    pid, outcome = os.waitpid(process.pid, os.WNOHANG)
    return os.waitstatus_to_exitcode(outcome) if pid else None


def marked(container_id: str) -> list[Identity]:
    """All live processes that inherited the container's mark, the oldest first.

    Some programs write over their environment to show a title there: those are to be found ``in_session`` alone.
    """
    wanted = f"{MARKER}={container_id}".encode()
    return _live(pid for pid in _pids() if wanted in _environment(pid).split(b"\0"))


def in_session(leader: Identity) -> list[Identity]:
    """All live processes of the session that ``leader`` began, whether it still lives or not, the oldest first."""
    began = status(leader.pid)
    if boot() != leader.boot or (began is not None and began.started_ticks != leader.started_ticks):
        return []  # The kernel uses a number again only when nothing is left of its session.
    return _live(pid for pid in _pids() if (found := status(pid)) is not None and found.session == leader.pid)


def ports_of(leaders: Iterable[Identity]) -> set[int]:
    """The TCP ports on which anything listens in the sessions that ``leaders`` began."""
    sessions = {leader.pid for leader in leaders}
    inside = [pid for pid in _pids() if (found := status(pid)) is not None and found.session in sessions]
    sockets = {socket for pid in inside for socket in _sockets(pid)}
    ports: set[int] = set()
    for table in ("tcp", "tcp6"):
        with contextlib.suppress(OSError):  # no IPv6
            header, *lines = _PROC.joinpath("net", table).read_text().splitlines()
            ports |= ports_in(
                "\n".join([header, *(line for line in lines if sockets.intersection(line.split()[9:10]))])
            )
    return ports


def _sockets(pid: int) -> Iterator[str]:
    """The inodes of its open sockets."""
    files = f"{_PROC}/{pid}/fd"
    with contextlib.suppress(OSError):  # it ended, or is somebody else's
        for name in os.listdir(files):  # noqa: PTH208 - names are all that is needed
            with contextlib.suppress(OSError):
                kind, _, inode = os.readlink(f"{files}/{name}").partition(":")  # noqa: PTH115 - it says "socket:[7]"
                if kind == "socket":
                    yield inode.strip("[]")


def _pids() -> Iterator[int]:
    return (int(entry.name) for entry in os.scandir(_PROC) if entry.name.isdecimal())


def _live(pids: Iterator[int]) -> list[Identity]:
    now = boot()
    seen = ((pid, status(pid)) for pid in pids)
    found = [Identity(pid, one.started_ticks, now) for pid, one in seen if one is not None and not one.has_ended]
    return sorted(found, key=age_order)


def age_order(process: Identity) -> tuple[int, int]:
    """Sorts processes of one boot, the oldest first."""
    return process.started_ticks, process.pid


def command_line(process: Identity) -> bytes:
    """Its arguments as the kernel keeps them; empty when it has ended."""
    try:
        return _PROC.joinpath(str(process.pid), "cmdline").read_bytes()
    except OSError:
        return b""  # it ended, perhaps while its file was being read


def send(process: Identity, number: int) -> None:
    """Send a signal to one process; one that has ended is no error."""
    if is_alive(process):
        with contextlib.suppress(ProcessLookupError):
            os.kill(process.pid, number)


def send_to_group(leader: Identity, number: int) -> None:
    """Send a signal to the process group of ``leader``; nothing happens when the leader has ended."""
    if is_alive(leader):
        with contextlib.suppress(ProcessLookupError):
            os.killpg(leader.pid, number)
