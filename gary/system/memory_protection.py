"""Keep the agent and the DNS server running when the host's memory is short.

The programs that set up the host's network and mounts, or carry its traffic, keep the agent's OOM score. Services of
the process runtime, transfers and backups are ``unprotected``.

The DNS server runs this module too, so it imports little. An OOM score belongs to the whole process, and so does the
state here.
"""

from __future__ import annotations

import ctypes
import os

PROTECTION = 500
"""How far the agent lowers its OOM score. dockerd has the same."""
_CHOOM = "/usr/bin/choom"
_MCL_CURRENT, _MCL_ONFAULT = 1, 4
_LIBC = ctypes.CDLL(None, use_errno=True)
_wrapper: list[str] = []


def lower_oom_score() -> None:
    """Have the kernel kill applications before this process. Raises ``OSError``."""
    if _wrapper:
        return
    os.stat(_CHOOM)  # noqa: PTH116 - pathlib costs memory
    with open("/proc/self/oom_score_adj", "r+b", buffering=0) as file:  # noqa: PTH123 - likewise
        if (score := int(file.read())) >= 0:  # Otherwise an operator has chosen one.
            file.write(b"%d" % (score - PROTECTION))
    _wrapper[:] = _CHOOM, f"--adjust={max(0, score)}", "--"


def unprotected() -> tuple[str, ...]:
    """Return what must precede the command of a child process, so that it does not inherit the OOM score.

    Setting the score after the start would miss the processes that the child has started meanwhile.
    """
    return tuple(_wrapper)


def lock_memory() -> str:
    """Keep the used pages of all present mappings in memory. Return the error, if any. Children do not inherit this."""
    return os.strerror(ctypes.get_errno()) if _LIBC.mlockall(_MCL_CURRENT | _MCL_ONFAULT) else ""


def unlock_memory() -> None:
    _LIBC.munlockall()
