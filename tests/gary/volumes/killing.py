"""Answer a request in an agent of its own, and kill that agent at a chosen step.

A *step* is a system call that changes a disk, by the agent or by any program that it has started. A seccomp filter
stops each such call until the test has counted it. So the kill comes exactly before the call, with nothing patched.
"""

from __future__ import annotations

import asyncio
import ctypes
import fcntl
import multiprocessing
import os
import select
import signal
import socket
import struct
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from gary.core.io.base import IoRequest
from tests.gary.volumes.hosts import Host

RENAMES = ("rename", "renameat", "renameat2")
NAME_CHANGES = (*RENAMES, "unlink", "unlinkat", "rmdir")
ALL_CHANGES = (*NAME_CHANGES, "fsync", "syncfs", "fallocate", "ftruncate", "mount", "move_mount", "umount2", "ioctl")
_BTRFS_CHANGES = {0x9400 + number for number in (3, 8, 14, 15, 22, 23, 24, 26, 37, 63)}
"""The ioctls that resize, commit, and create, seal and delete subvolumes."""
_OUTLIVING_MS_MAX = 30_000
_ALLOW, _NOTIFY = 0x7FFF0000, 0x7FC00000
_RECEIVE, _RESPOND, _CONTINUE = 0xC0502100, 0xC0182101, 1
_NOTIFICATION, _RESPONSE = struct.Struct("=QI4xi12x8xQ32x"), struct.Struct("=Q12xI")

_processes = multiprocessing.get_context("forkserver")
_processes.set_forkserver_preload([__name__, "gary.daemon.backups.backup_jobs", "gary.migration.state_directory"])


async def is_killed_at(step: int, host: Host, *requests: IoRequest[Any], calls: Sequence[str] = ALL_CHANGES) -> bool:
    """Kill the agent, and the program whose step it is. Return False if the requests have fewer steps, and succeed.

    ``host`` is restarted afterwards.
    """
    ours, theirs = socket.socketpair()
    arguments = (theirs, calls, os.environ["PATH"], host.files.parent, host.config.docker_host, requests)
    with ours, theirs:
        (agent := _processes.Process(target=_answer, args=arguments)).start()
        theirs.close()
        _, (listener,), _, _ = await asyncio.to_thread(socket.recv_fds, ours, 1, 1)
    assert agent.pid is not None
    try:
        was_killed = await asyncio.to_thread(_count_steps, listener, agent.pid, step)
    finally:
        agent.kill()
        os.close(listener)
        agent.join()
    assert agent.exitcode == (-signal.SIGKILL if was_killed else 0)
    await host.restart()
    return was_killed


def is_call_killed_at(step: int, function: Callable[..., object], *arguments: object, calls: Sequence[str]) -> bool:
    """Like ``is_killed_at``, for a function that needs no host."""
    ours, theirs = socket.socketpair()
    with ours, theirs:
        (process := _processes.Process(target=_call, args=(theirs, calls, function, arguments))).start()
        theirs.close()
        _, (listener,), _, _ = socket.recv_fds(ours, 1, 1)
    assert process.pid is not None
    try:
        return _count_steps(listener, process.pid, step)
    finally:
        process.kill()
        os.close(listener)
        process.join()


def _call(parent: socket.socket, calls: Sequence[str], function: Callable[..., object], arguments: Any) -> None:
    socket.send_fds(parent, [b"."], [listener := _stop_at(calls)])
    os.close(listener)
    function(*arguments)


def _answer(
    parent: socket.socket, calls: Sequence[str], path: str, directory: Path, url: str, requests: Sequence[Any]
) -> None:
    async def answer() -> None:
        host = Host(directory, url)
        listener = _stop_at(calls)
        socket.send_fds(parent, [b"."], [listener])
        os.close(listener)
        for request in requests:
            await host.ask(request)
        await host.data.close()
        await host.close()

    os.environ["PATH"] = path
    asyncio.run(answer())


def _stop_at(calls: Sequence[str]) -> int:
    """Filter this thread and all that it starts. Return the descriptor that reports their ``calls``."""
    library = ctypes.CDLL("libseccomp.so.2")
    library.seccomp_init.restype = ctypes.c_void_p
    rules = ctypes.c_void_p(library.seccomp_init(_ALLOW))
    for call in calls:
        assert not library.seccomp_rule_add(rules, _NOTIFY, library.seccomp_syscall_resolve_name(call.encode()), 0)
    assert not library.seccomp_load(rules)
    return int(library.seccomp_notify_fd(rules))


def _count_steps(listener: int, agent: int, step: int) -> bool:
    """Return once the agent and all its programs have ended."""
    ioctl, steps = ctypes.CDLL("libseccomp.so.2").seccomp_syscall_resolve_name(b"ioctl"), 0
    (poll := select.poll()).register(listener, select.POLLIN)
    while True:
        events = poll.poll(_OUTLIVING_MS_MAX if steps > step else None)
        assert events, "a program has outlived its agent"
        if events[0][1] & select.POLLHUP:
            return steps > step
        with suppress(FileNotFoundError, ProcessLookupError):  # The caller has died meanwhile.
            id, caller, call, argument = _NOTIFICATION.unpack(fcntl.ioctl(listener, _RECEIVE, bytes(80)))
            is_sandbox = Path(f"/proc/{caller}/comm").read_text().startswith(("ld-", "bwrap"))
            is_step = not is_sandbox and (call != ioctl or argument & 0xFFFF in _BTRFS_CHANGES)
            if is_step and (steps := steps + 1) == step + 1:
                for victim in (agent, caller):
                    os.kill(victim, signal.SIGKILL)
            else:
                fcntl.ioctl(listener, _RESPOND, _RESPONSE.pack(id, _CONTINUE))
