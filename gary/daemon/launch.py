"""The entry point of the agent process: ``python -m gary.daemon.launch CONFIG``.

``CONFIG`` is the settings as JSON, as resolved by ``gary agent``. An agent runs for months and keeps every imported
module in memory, so it has its own entry point that does not import the CLI.
"""

from __future__ import annotations

import gc
import importlib
import os
import ssl
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from gary.config import decode
from gary.daemon.log_format import print_startup_error
from gary.model.errors import ConfigError
from gary.system.pinned_code import PinnedCode
from gary.system.syscalls import share_one_heap


def main() -> int:
    """Run the agent with the JSON config from the command line. Return the exit code."""
    try:
        config = decode("".join(sys.argv[1:2]))
    except ConfigError as error:
        print_startup_error(str(error), "do not run this module directly; start the agent with 'gary agent'")
        return 2
    PinnedCode.pin()
    share_one_heap()
    load()
    from gary.daemon.daemon import run

    PinnedCode.current().set_aside()
    return run(config)


def load() -> None:
    """Import the daemon without the parts of its libraries that would only take memory."""
    with ExitStack() as stack:
        # Only this extension needs the C++ library (1 MB), and aiohttp uses it for just a dozen short, stable lists.
        stack.enter_context(_temporary_env("FROZENLIST_NO_EXTENSIONS", "1"))
        if _is_ca_file_redundant():  # aiohttp parses all of it on import (2 MB).
            stack.enter_context(_temporary_env("SSL_CERT_FILE", os.devnull))
        importlib.import_module("gary.daemon.daemon")
    gc.collect()  # The runtimes and the transport are imported next, into the memory that this frees.


def _is_ca_file_redundant() -> bool:
    """Whether OpenSSL's CA file is a bundle of its CA directory, as on Debian. It reads the directory on demand.

    Gary does not use aiohttp's default TLS context, but an extension may.
    """
    paths = ssl.get_default_verify_paths()
    if not paths.cafile or not paths.capath:
        return False
    directory = Path(paths.capath).resolve()
    return Path(paths.cafile).resolve() == directory / "ca-certificates.crt" and any(directory.glob("*.0"))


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
