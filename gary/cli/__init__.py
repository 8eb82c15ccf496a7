"""The ``gary`` command line: a thin client of this host's agent, which can also start the agent."""

import atexit
import gc
import os
import signal
import sys

OBJECTS_PER_COLLECTION = 200_000
"""The garbage collector runs after this many new objects. Imports create fewer, and nearly all of them stay in use."""


def main() -> None:
    """Run the command line in ``sys.argv`` and exit."""
    if os.name == "nt":
        sys.exit("gary: cannot run on Windows itself\n      run it in WSL, which 'wsl --install' sets up")
    gc.set_threshold(OBJECTS_PER_COLLECTION)
    atexit.register(gc.freeze)  # Python would otherwise search all objects for garbage several times as it exits.
    has_default_handler = signal.getsignal(signal.SIGINT) is signal.default_int_handler
    if has_default_handler:
        signal.signal(signal.SIGINT, signal.SIG_DFL)  # Ctrl-C during imports needs no cleanup, and no traceback.
    from gary.cli.app import app  # Imported late, because other users of this package do not need typer.

    if has_default_handler:
        signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        app(prog_name="gary")
    except KeyboardInterrupt:  # Ctrl-C came before a command started. Commands handle it themselves.
        sys.exit(128 + signal.SIGINT)
