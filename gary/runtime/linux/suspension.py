"""Keep the processes of a frozen container from running when its engine thaws it. Functions block.

Docker thaws a container to deliver its stop signal, also when the engine or the host shuts down. A process with a
pending ``SIGSTOP`` then stops at once, until it is killed. ``SIGCONT`` cancels a pending one unnoticed.
"""

from __future__ import annotations

import os
import signal
from contextlib import suppress
from pathlib import Path

from gary.runtime.linux.kernel_files import read_kernel_file
from gary.system.syscalls import pidfd_send_signal

_PENDING_STOP = 1 << (signal.SIGSTOP - 1)


def set_suspended(container_id: str, main_pid: int, proc: Path, *, is_suspended: bool) -> bool:
    """Signal all processes of a container, and return whether that was possible.

    To be suspended it must be frozen, so that it starts no process meanwhile.
    """
    try:
        groups = read_kernel_file(f"{proc}/{main_pid}/cgroup").splitlines()
    except OSError:
        return False
    # The path up to the id includes nested groups, and excludes the group of Podman's monitor.
    own = next((line.partition(container_id)[0] + container_id for line in groups if container_id in line), None)
    if own is None:
        return False
    try:
        for process in (proc / name for name in os.listdir(proc) if name.isdigit()):  # noqa: PTH208
            with suppress(FileNotFoundError, ProcessLookupError):
                if own in read_kernel_file(f"{process}/cgroup") and (is_suspended or _is_stopped(process)):
                    _send(process, signal.SIGSTOP if is_suspended else signal.SIGCONT)
    except PermissionError:
        return False
    return True


def _is_stopped(process: Path) -> bool:
    status = dict(line.partition(":\t")[::2] for line in read_kernel_file(f"{process}/status").splitlines())
    return status["State"].startswith("T") or bool(int(status["ShdPnd"], 16) & _PENDING_STOP)


def _send(process: Path, number: signal.Signals) -> None:
    """Use the process's directory, because its pid may be from another namespace."""
    descriptor = os.open(process, os.O_RDONLY | os.O_DIRECTORY)
    try:
        pidfd_send_signal(descriptor, number)
    finally:
        os.close(descriptor)
