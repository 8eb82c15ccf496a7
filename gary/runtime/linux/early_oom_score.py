"""Raise a container's OOM score while the engine sets it up, so that its program inherits the score.

A program can fill a small host before the engine has reported its start. The engine's ``OomScoreAdj`` does not help:
it returns with each restart, and only ``CAP_SYS_RESOURCE`` can lower a score that the engine has set.
"""

from __future__ import annotations

import os
import re
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from threading import Lock, Thread

from gary.runtime.linux.container_memory import VICTIM_SCORE, oom_score, replace_oom_score
from gary.runtime.linux.host import is_in_container

POLL_S = 0.02
"""Process 1 usually waits longer than this for the engine, and a program fills little memory in that time."""
_INNERMOST_PID = re.compile(rb"^NSpid:.*\s(\d+)\n", re.MULTILINE)


class EarlyOomScores:
    """One thread watches the new processes for all containers that are starting, and ends when none is awaited."""

    def __init__(self, proc: Path) -> None:
        self._proc = proc
        self._lock = Lock()
        self._awaited: set[str] = set()
        self._is_watching = False

    @contextmanager
    def starting(self, container_id: str) -> Iterator[None]:
        """Give ``VICTIM_SCORE`` to the container's first process, if that appears during the block."""
        with self._lock:
            if not self._is_watching:
                Thread(target=self._watch, args=(_names(self._proc),), name="OOM score", daemon=True).start()
                self._is_watching = True
            self._awaited.add(container_id)
        try:
            yield
        finally:
            self._forget(container_id)

    def _forget(self, container_id: str) -> None:
        with self._lock:
            self._awaited.discard(container_id)

    def _watch(self, ignored: set[str]) -> None:
        while True:
            time.sleep(POLL_S)
            with self._lock:
                if not (awaited := sorted(self._awaited)):
                    self._is_watching = False
                    return
            names = _names(self._proc)
            ignored &= names  # The kernel reuses IDs.
            ignored |= {name for name in names - ignored if not name.isdigit() or self._settle(int(name), awaited)}

    def _settle(self, pid: int, awaited: Iterable[str]) -> bool:
        """Raise the score of ``pid`` if it is an awaited first process. Return whether it needs no further look."""
        # The engine's helpers are in the cgroup too, and set their own score before they create process 1.
        if (inner := _innermost_pid(pid, self._proc)) != 1:
            return inner is not None
        container_id = next((each for each in awaited if is_in_container(pid, each, self._proc)), None)
        if container_id is None or not _raise(pid, self._proc):
            return False
        self._forget(container_id)
        return True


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
