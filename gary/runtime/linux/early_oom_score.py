"""Raise a container's OOM score while the engine sets it up, so that its program inherits the score.

A program can fill a small host before the engine has reported its start. The engine's ``OomScoreAdj`` does not help:
it returns with each restart, and only ``CAP_SYS_RESOURCE`` can lower a score that the engine has set.
"""

from __future__ import annotations

import asyncio
import os
import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from threading import Event, Thread

from gary.runtime.linux.container_memory import VICTIM_SCORE, oom_score, replace_oom_score
from gary.runtime.linux.host import is_in_container

POLL_S = 0.005
_INNERMOST_PID = re.compile(rb"^NSpid:.*\s(\d+)\n", re.MULTILINE)


@asynccontextmanager
async def starting_as_victim(container_id: str, proc: Path) -> AsyncIterator[None]:
    """Give ``VICTIM_SCORE`` to the container's first process, if that appears during the block."""
    ignored, ended = await asyncio.to_thread(_names, proc), Event()

    def watch() -> None:
        while not ended.wait(POLL_S):
            for pid in map(int, filter(str.isdigit, _names(proc) - ignored)):
                # The engine's helpers are in the cgroup too, and set their own score before they create process 1.
                if (inner := _innermost_pid(pid, proc)) not in (None, 1):
                    ignored.add(str(pid))
                elif inner and is_in_container(pid, container_id, proc) and _raise(pid, proc):
                    return

    Thread(target=watch, name="OOM score", daemon=True).start()
    try:
        yield
    finally:
        ended.set()


def _names(proc: Path) -> set[str]:
    with suppress(OSError):  # The agent sets the score again after the start, and reports a failure then.
        return set(os.listdir(proc))  # noqa: PTH208 - a path for each process would take four times as long
    return set()


def _innermost_pid(pid: int, proc: Path) -> int | None:
    """Return the ID that the process has in its own namespace, which never changes. None if it has exited."""
    with suppress(OSError):
        if found := _INNERMOST_PID.search((proc / str(pid) / "status").read_bytes()):
            return int(found[1])
    return None


def _raise(pid: int, proc: Path) -> bool:
    """Return whether ``pid`` has the score now."""
    with suppress(OSError):
        if (score := oom_score(pid, proc)) is not None:
            (proc / str(pid) / "oom_score_adj").write_text(str(VICTIM_SCORE))
            replace_oom_score(pid, score, VICTIM_SCORE, proc)  # It may have forked already.
            return True
    return False
