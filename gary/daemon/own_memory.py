"""Keep the agent's memory small, and keep the kernel from paging it out or killing the agent."""

from __future__ import annotations

import logging
import time

from gary.system.memory_protection import lock_memory, lower_oom_score, unlock_memory
from gary.system.syscalls import malloc_trim

WORK_S = 0.3
"""With less CPU time since the last trim, the agent has neither freed nor mapped much."""

_log = logging.getLogger("gary")


class OwnMemory:
    def __init__(self) -> None:
        self._trimmed_at_cpu_s = 0.0
        try:
            lower_oom_score()
        except OSError as error:
            _log.info("cannot protect the agent from the kernel's OOM killer: %s", error)
        if reason := lock_memory():
            _log.info("cannot lock the agent's memory, so it may stall when the host's memory is short: %s", reason)

    def trim(self) -> None:
        """Give back what a burst of work has freed, which glibc would keep forever, and lock what it has mapped."""
        if time.process_time() >= self._trimmed_at_cpu_s + WORK_S:
            unlock_memory()  # The kernel does not take locked pages back.
            malloc_trim()
            lock_memory()
            self._trimmed_at_cpu_s = time.process_time()
