"""Kills a ``wireguard-go`` that hangs. Its device disappears with it, and is then created again."""

from __future__ import annotations

import logging
import os
import signal
import socket
import struct
import time
from contextlib import suppress
from pathlib import Path
from typing import Final

_log = logging.getLogger(__name__)

_CREDENTIALS: Final = struct.Struct("=i8x")
_NO_CHANGE: Final = b"set=1\n\n"


class WireGuardGoWatch:
    """Watches the process that listens on ``control``. With WireGuard in the kernel, there is none.

    Waking the process is expensive, so it gets a request only if it has used no CPU since the last check.
    """

    def __init__(self, control: Path) -> None:
        self._control = control
        self._pid = self._cpu_ns = 0
        self._asked: socket.socket | None = None

    def check(self) -> None:
        """Call this every few seconds. The process has until the next call to answer or to run."""
        before, self._cpu_ns = self._cpu_ns, _cpu_ns(self._pid)
        has_run = self._cpu_ns > before
        if self._asked is not None:
            if self._cpu_ns and not has_run and _is_silent(self._asked):
                _log.warning("restarting wireguard-go, which does not respond")
                with suppress(ProcessLookupError):
                    os.kill(self._pid, signal.SIGKILL)
            self.close()
        elif not has_run and self._control.exists():
            self._ask()

    def _ask(self) -> None:
        self._asked = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
        try:
            self._asked.connect(str(self._control))
            peer = self._asked.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
            (self._pid,) = _CREDENTIALS.unpack(peer)
            self._cpu_ns = _cpu_ns(self._pid)
            self._asked.send(_NO_CHANGE)
        except OSError:  # The process has exited.
            self.close()

    def close(self) -> None:
        if self._asked is not None:
            self._asked.close()
            self._asked = None


def _is_silent(connection: socket.socket) -> bool:
    """Whether the connection has no data but is still open, which proves that the pid has not been reused."""
    try:
        connection.recv(1)
    except OSError as error:
        return isinstance(error, BlockingIOError)
    return False


def _cpu_ns(pid: int) -> int:
    """Return the CPU time of all threads of a process, or 0 if there is no such process."""
    try:
        return pid and time.clock_gettime_ns(~pid << 3 | 2)  # See clock_getcpuclockid(3).
    except OSError:
        return 0
