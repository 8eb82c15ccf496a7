"""Spawns, identifies, signals and waits for Linux processes that outlive the agent that started them.

A process is identified by its pid, its start time and the boot id, so a reused pid is never mistaken for it. Waiting
uses a pidfd, which also works for processes that are not children.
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

from gary.runtime.linux.host import listening_ports, memory_bytes
from gary.system.syscalls import pidfd_open, spawn_session

MARKER: Final = "GARY_CONTAINER"
"""The environment variable that all processes of a container inherit. It finds processes that left the session."""

_MARKED: Final = f"{MARKER}=".encode()
_PROC: Final = Path("/proc")


@dataclass(frozen=True, slots=True)
class Identity:
    """A unique identifier of a process, which stays unique when its pid is reused or the host reboots."""

    pid: int
    started_ticks: int
    boot: str


@dataclass(frozen=True, slots=True)
class ProcessStatus:
    """The fields of ``/proc/<pid>/stat`` that the process runtime needs."""

    state: str
    parent: int
    session: int
    started_ticks: int

    @property
    def has_ended(self) -> bool:
        return self.state in ("Z", "X", "x")


def parse_status(text: str) -> ProcessStatus | None:
    """Parse ``/proc/<pid>/stat``. The program name is in parentheses, and may itself contain parentheses."""
    fields = text.rpartition(")")[2].split()
    try:
        return ProcessStatus(fields[0], int(fields[1]), int(fields[3]), int(fields[19]))
    except (IndexError, ValueError):
        return None


def status(pid: int) -> ProcessStatus | None:
    """Read a process's status from ``/proc``. Return None if the process does not exist."""
    return parse_status(_read(pid, "stat").decode(errors="replace"))


def _read(pid: int, name: str) -> bytes:
    """Read a file of a process. Empty if the process has exited, possibly during the read, or access is denied."""
    try:
        return _PROC.joinpath(str(pid), name).read_bytes()
    except OSError:
        return b""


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
    """Return the seconds since the process started. Changes of the wall clock do not affect the result."""
    return time.clock_gettime(time.CLOCK_BOOTTIME) - process.started_ticks / os.sysconf("SC_CLK_TCK")


def spawn(argv: Sequence[str], environment: Mapping[str, str], stdout: Path, stderr: Path) -> Identity:
    """Start ``argv`` as the leader of a new session, with its output appended to the two files. Raises ``OSError``."""
    append = os.O_WRONLY | os.O_CREAT | os.O_APPEND
    opened = {0: (Path(os.devnull), os.O_RDONLY), 1: (stdout, append), 2: (stderr, append)}
    pid = spawn_session(argv, environment, opened, closed=_inheritable())
    process = identify(pid)
    assert process is not None, "a child stays in /proc until it is reaped"
    # The spawn returns in the middle of exec, shortly before the new program's environment becomes readable.
    while MARKER in environment and not _environment(pid) and is_alive(process):
        os.sched_yield()
    return process


def _environment(pid: int) -> bytes:
    """Read a process's environment. Empty during an exec, after its exit, or if it belongs to another user."""
    return _read(pid, "environ")


def _inheritable() -> list[int]:
    """List the file descriptors that a child process would inherit, except stdin, stdout and stderr.

    They must be closed in a container's process, which would otherwise keep the agent's ports open after the agent
    exits.
    """
    found: list[int] = []
    for name in os.listdir("/proc/self/fd"):  # noqa: PTH208 - names are all that is needed
        with contextlib.suppress(OSError):  # The descriptor of the listing itself is already closed.
            if int(name) > 2 and os.get_inheritable(int(name)):
                found.append(int(name))
    return found


async def wait_for_exit(process: Identity) -> None:
    """Wait until the process exits. Return immediately if it has already exited."""
    try:
        descriptor = pidfd_open(process.pid)
    except ProcessLookupError:
        return
    loop = asyncio.get_running_loop()
    over = asyncio.Event()
    try:
        if is_alive(process):  # Otherwise the pidfd may refer to a newer process with the same pid.
            loop.add_reader(descriptor, over.set)
            await over.wait()
    finally:
        loop.remove_reader(descriptor)
        os.close(descriptor)


def reap(process: Identity) -> int | None:
    """Reap an exited child process and return its exit code. Return None if it is still running or is not a child."""
    found = status(process.pid)
    if found is None or found.started_ticks != process.started_ticks or found.parent != os.getpid():
        return None
    pid, outcome = os.waitpid(process.pid, os.WNOHANG)
    return os.waitstatus_to_exitcode(outcome) if pid else None


def marked(container_id: str) -> list[Identity]:
    """Return the live processes whose ``GARY_CONTAINER`` variable is ``container_id``, oldest first.

    Some programs overwrite their environment to set a process title. Only ``Snapshot.in_session`` finds those.
    """
    return Snapshot().marked(container_id)


class Snapshot:
    """The processes that lived during one scan of ``/proc``. Its methods return them oldest first."""

    def __init__(self) -> None:
        self._by_marker: dict[bytes, list[Identity]] = {}
        self._by_session: dict[int, list[Identity]] = {}
        now = boot()
        for pid in _pids():
            if (found := status(pid)) is not None and not found.has_ended:
                process = Identity(pid, found.started_ticks, now)
                self._by_session.setdefault(found.session, []).append(process)
                for variable in _environment(pid).split(b"\0"):
                    if variable.startswith(_MARKED):
                        self._by_marker.setdefault(variable.removeprefix(_MARKED), []).append(process)

    def marked(self, container_id: str) -> list[Identity]:
        return sorted(self._by_marker.get(container_id.encode(), ()), key=age_order)

    def in_session(self, leader: Identity) -> list[Identity]:
        """Return the processes in the session that ``leader`` started. The leader may have exited."""
        began = status(leader.pid)
        if boot() != leader.boot or (began is not None and began.started_ticks != leader.started_ticks):
            return []  # The kernel reuses a pid only after its session has no processes left.
        return sorted(self._by_session.get(leader.pid, ()), key=age_order)


@dataclass(frozen=True, slots=True)
class ProcessUsage:
    """What one process uses. ``cpu_s`` includes the children that it has reaped."""

    cpu_s: float
    memory_bytes: int
    threads: int


def usage_by_container(leaders: Mapping[str, Identity]) -> dict[str, list[ProcessUsage]]:
    """Return the usage of all processes of each container, given its session leader. It scans ``/proc`` once."""
    sessions = {leader.pid: id for id, leader in leaders.items()}
    marks = {f"{MARKER}={id}".encode(): id for id in leaders}
    found: dict[str, list[ProcessUsage]] = {}
    for pid in _pids():
        if (state := status(pid)) is None:
            continue
        id = sessions.get(state.session) or next(filter(None, map(marks.get, _environment(pid).split(b"\0"))), None)
        if id is not None and (usage := _usage(pid)) is not None:
            found.setdefault(id, []).append(usage)
    return found


def _usage(pid: int) -> ProcessUsage | None:
    if not (fields := _read(pid, "stat").rpartition(b")")[2].split()):
        return None
    try:
        # The proportional set size counts a page that several processes share only once in their sum.
        size_bytes = memory_bytes(_PROC.joinpath(str(pid), "smaps_rollup"), "Pss")
    except (OSError, ValueError):
        size_bytes = int(fields[21]) * os.sysconf("SC_PAGE_SIZE")  # The process belongs to another user.
    return ProcessUsage(sum(map(int, fields[11:15])) / os.sysconf("SC_CLK_TCK"), size_bytes, int(fields[17]))


def ports_of(leaders: Iterable[Identity]) -> frozenset[int]:
    """Return the TCP ports on which processes in the sessions of ``leaders`` listen."""
    sessions = {leader.pid for leader in leaders}
    inside = [pid for pid in _pids() if (found := status(pid)) is not None and found.session in sessions]
    return listening_ports(sockets={socket for pid in inside for socket in _sockets(pid)})


def _sockets(pid: int) -> Iterator[str]:
    """Yield the inode numbers of a process's open sockets."""
    files = f"{_PROC}/{pid}/fd"
    with contextlib.suppress(OSError):  # The process exited, or belongs to another user.
        for name in os.listdir(files):  # noqa: PTH208 - names are all that is needed
            with contextlib.suppress(OSError):
                kind, _, inode = os.readlink(f"{files}/{name}").partition(":")  # noqa: PTH115 - e.g. "socket:[7]"
                if kind == "socket":
                    yield inode.strip("[]")


def _pids() -> Iterator[int]:
    return (int(entry.name) for entry in os.scandir(_PROC) if entry.name.isdecimal())


def age_order(process: Identity) -> tuple[int, int]:
    """Return a sort key that orders the processes of one boot from oldest to newest."""
    return process.started_ticks, process.pid


def command_line(process: Identity) -> bytes:
    """Return the contents of the process's ``/proc/<pid>/cmdline``. Empty if the process has exited."""
    return _read(process.pid, "cmdline")


def send(process: Identity, number: int) -> None:
    """Send a signal to one process. Does nothing if the process has exited."""
    if is_alive(process):
        with contextlib.suppress(ProcessLookupError):
            os.kill(process.pid, number)


def send_to_group(leader: Identity, number: int) -> None:
    """Send a signal to the process group of ``leader``. Does nothing if the leader has exited."""
    if is_alive(leader):
        with contextlib.suppress(ProcessLookupError):
            os.killpg(leader.pid, number)
