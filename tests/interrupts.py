"""Send a signal to a Python program without a race."""

from __future__ import annotations

import signal
import subprocess
import time
from pathlib import Path

_BLOCKED_S_MAX = 30.0


def interrupt(process: subprocess.Popen, number: signal.Signals = signal.SIGINT) -> None:
    """Send a signal once the main thread of ``process`` is blocked in a system call.

    Python handles a signal that arrives just before a blocking call only when that call returns. A test that sends
    it as soon as it has read a line of output sometimes hits that moment.
    """
    deadline = time.monotonic() + _BLOCKED_S_MAX
    while Path(f"/proc/{process.pid}/stat").read_text().rpartition(") ")[2][0] != "S":
        assert process.poll() is None, "the process exited before the signal"
        assert time.monotonic() < deadline, "the process never waits"
        time.sleep(0.001)
    process.send_signal(number)
