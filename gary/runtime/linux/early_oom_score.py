"""Raise a container's OOM score while the engine sets it up, so that its program inherits the score.

A program can fill a small host before the engine has reported its start. The engine's ``OomScoreAdj`` does not help:
it returns with each restart, and only ``CAP_SYS_RESOURCE`` can lower a score that the engine has set.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from threading import Event, Thread

from gary.runtime.linux.container_memory import VICTIM_SCORE, oom_score, replace_oom_score
from gary.runtime.linux.host import is_in_container

POLL_S = 0.005
_FIRST_IN_NAMESPACE = re.compile(rb"^NSpid:.*\s1$", re.MULTILINE)
"""The engine's helpers are in the container's cgroup too, and set their own score before they create this process."""


@asynccontextmanager
async def starting_as_victim(container_id: str, proc: Path) -> AsyncIterator[None]:
    """Give ``VICTIM_SCORE`` to the container's first process, if that appears during the block."""
    earlier, ended = await asyncio.to_thread(_pids, proc), Event()

    def watch() -> None:
        while not ended.wait(POLL_S):
            if any(is_in_container(pid, container_id, proc) and _raise(pid, proc) for pid in _pids(proc) - earlier):
                return

    Thread(target=watch, name="OOM score", daemon=True).start()
    try:
        yield
    finally:
        ended.set()


def _pids(proc: Path) -> set[int]:
    return {int(each.name) for each in proc.glob("[0-9]*")}


def _raise(pid: int, proc: Path) -> bool:
    """Return whether ``pid`` is the first process, and has the score now."""
    with suppress(OSError):  # The agent sets the score again after the start, and reports a failure then.
        is_first = _FIRST_IN_NAMESPACE.search((proc / str(pid) / "status").read_bytes())
        if is_first and (score := oom_score(pid, proc)) is not None:
            (proc / str(pid) / "oom_score_adj").write_text(str(VICTIM_SCORE))
            replace_oom_score(pid, score, VICTIM_SCORE, proc)  # It may have forked already.
            return True
    return False
