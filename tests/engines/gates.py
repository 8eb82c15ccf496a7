"""Hold up a program at a chosen file, with a lease. The kernel ends the lease 45 s after the program has arrived."""

from __future__ import annotations

import fcntl
import signal
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path


@contextmanager
def gate(path: Path) -> Iterator[Callable[[], bool]]:
    """Keep other processes from opening a file, which is created if needed. Yield a test of whether one waits."""
    with path.open("a") as file:
        if not file.tell():  # rsync need not open an empty file.
            print("gate", file=file, flush=True)
        fcntl.fcntl(file, fcntl.F_SETSIG, signal.SIGURG)  # Unlike the usual signal, this one is ignored.
        fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_WRLCK)
        yield lambda: fcntl.fcntl(file, fcntl.F_GETLEASE) != fcntl.F_WRLCK
