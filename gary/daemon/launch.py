"""The entry point of the agent process: ``python -m gary.daemon.launch CONFIG``.

``CONFIG`` is the settings as JSON, as resolved by ``gary agent``. An agent runs for months and keeps every imported
module in memory, so it has its own entry point that does not import the CLI.
"""

from __future__ import annotations

import importlib
import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager

from gary.config import decode
from gary.daemon.log_format import print_startup_error
from gary.errors import ConfigError


def main() -> int:
    """Run the agent with the JSON config from the command line. Return the exit code."""
    try:
        config = decode("".join(sys.argv[1:2]))
    except ConfigError as error:
        print_startup_error(str(error), "do not run this module directly; start the agent with 'gary agent'")
        return 2
    load()
    from gary.daemon.daemon import run

    return run(config)


def load() -> None:
    """Import the daemon without the C extension of ``frozenlist``, to save memory."""
    # Only that extension needs the C++ library (1 MB), and aiohttp uses it for just a dozen short, stable lists.
    with _temporary_env("FROZENLIST_NO_EXTENSIONS", "1"):
        importlib.import_module("gary.daemon.daemon")


@contextmanager
def _temporary_env(name: str, value: str) -> Iterator[None]:
    """Set an environment variable only during the block, so that the agent's child processes do not inherit it."""
    former = os.environ.get(name)
    os.environ[name] = value
    try:
        yield
    finally:
        del os.environ[name]
        if former is not None:
            os.environ[name] = former


if __name__ == "__main__":
    sys.exit(main())
