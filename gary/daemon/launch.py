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
from dataclasses import FrozenInstanceError, fields
from pathlib import Path
from types import ModuleType
from typing import Any

from gary.config import decode
from gary.daemon.log_format import print_startup_error
from gary.errors import ConfigError
from gary.pinned_code import PinnedCode


def main() -> int:
    """Run the agent with the JSON config from the command line. Return the exit code."""
    try:
        config = decode("".join(sys.argv[1:2]))
    except ConfigError as error:
        print_startup_error(str(error), "do not run this module directly; start the agent with 'gary agent'")
        return 2
    PinnedCode.pin()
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
        if "html" not in sys.modules:
            stack.enter_context(_without_html_entities())
        importlib.import_module("gary.daemon.daemon")
    _share_dataclass_methods()
    gc.collect()  # The runtimes and the transport are imported next, into the memory that this frees.


def _share_dataclass_methods() -> None:
    """Replace the generated methods that do the same in each of Gary's frozen dataclasses with slots (3 MB).

    The generated ``__setattr__`` also refers to the class as it was without slots, so Python keeps every class twice.
    """
    for each in gc.get_objects():
        is_own = isinstance(each, type) and str(each.__module__).partition(".")[0] in ("gary", "gossip", "crdt")
        own = vars(each) if is_own else {}
        if "__slots__" not in own or "__dataclass_params__" not in own:
            continue
        if "__weakref__" in own and "__weakref__" not in own["__slots__"]:  # Python 3.11.2 copies the old class's.
            del each.__weakref__
        if own["__dataclass_params__"].frozen:
            each.__setattr__ = each.__delattr__ = _refuse_change
            if hasattr(own.get("__repr__"), "__wrapped__"):  # A method from the class's source has no wrapper.
                each.__repr__ = _represent


def _refuse_change(self: object, name: str, value: object = None) -> None:
    raise FrozenInstanceError(f"cannot assign to field {name!r}")


def _represent(self: Any) -> str:
    shown = (f"{field.name}={getattr(self, field.name)!r}" for field in fields(self) if field.repr)
    return f"{type(self).__qualname__}({', '.join(shown)})"


@contextmanager
def _without_html_entities() -> Iterator[None]:
    """aiohttp imports ``html`` only for ``escape``, which needs no table of entities. Later imports get all of it."""
    vars(sys.modules.setdefault("html.entities", ModuleType("html.entities")))["html5"] = {}
    try:
        yield
    finally:
        sys.modules.pop("html", None)
        del sys.modules["html.entities"]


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
