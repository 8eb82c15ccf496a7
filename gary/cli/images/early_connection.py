"""Connect to the user's engine while the command still loads and reads files. ``docker`` takes 50 ms to start."""

from __future__ import annotations

import socket
import subprocess
from contextlib import ExitStack

from gary.engine.dialing import through_docker


def connect_early(stack: ExitStack) -> socket.socket | None:
    """Return the connection, which ``stack`` closes, or None if there is no ``docker`` command to run."""
    try:
        return stack.enter_context(through_docker(stderr=subprocess.DEVNULL))
    except OSError:
        return None
