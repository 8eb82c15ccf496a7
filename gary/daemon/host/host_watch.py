"""Look for the faults that no operation of an idle agent would reveal: a hung engine, and a broken disk under it."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable, Coroutine, Iterator
from concurrent.futures import Future
from contextlib import AbstractContextManager, contextmanager, nullcontext
from functools import partial
from pathlib import Path

from gary.daemon.host.disk_write_check import write_error
from gary.docker_client import engine_directories
from gary.model.host_faults import HostFault
from gary.runtime.base import CheckedRuntime
from gary.runtime.errors import EngineUnavailable

PING_S_MAX = 8.0
SLOW_WRITE_S = 2.0
"""A small synced write that takes this long has waited behind many others."""
WRITE_S_MAX = 20.0
"""A disk that takes longer for one small write is taken to hang."""
ROUNDS_PER_WRITE = 2
"""A write costs more CPU time than a ping, so a disk that works is checked less often."""
_STEPS = 8


@contextmanager
def if_overdue(limit_s: float, overdue: Callable[[], None]) -> Iterator[None]:
    """Call ``overdue`` if the block lasts longer than ``limit_s``. The block is not interrupted.

    The time is counted in steps, so a pause of the agent or of the whole host uses up only one of them.
    """
    loop = asyncio.get_running_loop()
    timer: asyncio.TimerHandle

    def step(left: int) -> None:
        nonlocal timer
        if left:
            timer = loop.call_later(limit_s / _STEPS, step, left - 1)
        else:
            overdue()

    timer = loop.call_later(limit_s / _STEPS, step, _STEPS - 1)
    try:
        yield
    finally:
        timer.cancel()


class HostWatch:
    """Checks one engine and the disks of its volumes. ``report(fault, error)`` is called only when a result changes.

    ``is_down()``: the agent already knows that the engine is down, and gives it time to restart.
    """

    def __init__(
        self,
        runtime: CheckedRuntime,
        stores_dir: Path,
        is_down: Callable[[], bool],
        spawn: Callable[[Coroutine[None, None, None]], object],
        report: Callable[[HostFault, str], None],
        *,
        ping_s_max: float = PING_S_MAX,
        timing_write: Callable[[], AbstractContextManager[None]] = nullcontext,
    ) -> None:
        self._runtime = runtime
        self._stores_dir = stores_dir
        self._is_down = is_down
        self._spawn = spawn
        self._report = report
        self._ping_s_max = ping_s_max
        self._timing_write = timing_write
        self._errors: dict[HostFault, str] = {}
        self._is_pinging = self._is_writing = False
        self._rounds = 0

    def check(self) -> None:
        """Begin a round of checks, except those that are still running."""
        if not self._is_pinging and not self._is_down():
            self._is_pinging = True
            self._spawn(self._ping())
        self._rounds += 1
        is_due = self._rounds % ROUNDS_PER_WRITE == 0 or self._errors.get(HostFault.DATA_UNWRITABLE)
        if is_due and not self._is_writing and self._runtime.data_root:
            self._is_writing = True
            self._spawn(self._write(self._runtime.data_root))

    def _found(self, fault: HostFault, error: str) -> None:
        if error != self._errors.get(fault, ""):
            self._errors[fault] = error
            self._report(fault, error)

    async def _ping(self) -> None:
        def overdue() -> None:
            if not self._is_down():
                self._found(HostFault.ENGINE_NOT_RESPONDING, f"no answer within {self._ping_s_max:g} s")

        try:
            with if_overdue(self._ping_s_max, overdue):
                await self._runtime.ping()
        except EngineUnavailable:
            return  # Listing the containers fails too, and reports the error.
        finally:
            self._is_pinging = False
        self._found(HostFault.ENGINE_NOT_RESPONDING, "")

    async def _write(self, root: str) -> None:
        found, result = partial(self._found, HostFault.DATA_UNWRITABLE), Future[str]()
        result.set_running_or_notify_cancel()
        # A thread of a pool would keep the agent from exiting while the disk hangs.
        threading.Thread(
            target=lambda: result.set_result(_first_write_error(root, self._stores_dir)), daemon=True
        ).start()
        hangs = partial(found, f"a write has not finished in {WRITE_S_MAX:g} s")
        with if_overdue(WRITE_S_MAX, hangs), self._timing_write():
            found(await asyncio.wrap_future(result))
        self._is_writing = False


def _first_write_error(data_root: str, stores_dir: Path) -> str:
    """Test each file system once."""
    by_device: dict[object, Path] = {}
    for directory in (*engine_directories(data_root), Path(data_root, "volumes"), stores_dir):
        try:
            by_device.setdefault(directory.stat().st_dev, directory)
        except OSError:
            by_device[directory] = directory  # The write tells whether the disk is the cause.
    return next(filter(None, map(write_error, by_device.values())), "")
