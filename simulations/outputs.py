"""Validate output paths before a simulation starts, since it may take hours, and write the results afterwards.

``file``, ``page``, ``plots`` and ``directory`` are argparse argument types.
"""

from __future__ import annotations

import os
from argparse import ArgumentTypeError
from importlib.util import find_spec
from pathlib import Path
from typing import Final

from gary.cli.terminal import print_stderr

NO_PLOTS: Final = "plots need matplotlib; to install it, run in Gary's checkout: pip install '.[plots]'"


def can_draw() -> bool:
    """Whether matplotlib is installed."""
    return find_spec("matplotlib") is not None


def file(text: str) -> Path:
    """Parse a command-line argument as the path of a writable file."""
    path = Path(text)
    if path.is_dir():
        raise ArgumentTypeError(f"{path} is a directory; specify a file name")
    if not path.parent.is_dir():
        raise ArgumentTypeError(f"directory {path.parent} does not exist; create it or choose another path")
    if not os.access(path if path.exists() else path.parent, os.W_OK):
        raise ArgumentTypeError(f"{path} is not writable; choose another path")
    return path


def plots(text: str) -> Path:
    """Parse a command-line argument as a writable directory for plots, and check that matplotlib is installed."""
    if not can_draw():
        raise ArgumentTypeError(NO_PLOTS)
    path = Path(text)
    if not path.is_dir() or not os.access(path, os.W_OK):
        raise ArgumentTypeError(f"{path} is not a writable directory; create it or choose another path")
    return path


def directory(text: str) -> Path:
    """Parse a command-line argument as a writable directory, creating it if necessary."""
    path = Path(text)
    try:
        path.mkdir(parents=True, exist_ok=True)
    except OSError as error:
        raise ArgumentTypeError(f"cannot create {path}: {error.strerror}; choose another path") from error
    if not os.access(path, os.W_OK):
        raise ArgumentTypeError(f"{path} is not writable; choose another path")
    return path


def write(what: str, path: Path, text: str) -> int:
    """Write ``text`` to ``path`` and print the path to stderr. Return the exit code: 0, or 2 if writing fails."""
    try:
        path.write_text(text, encoding="utf-8", errors="backslashreplace")
    except OSError as error:
        print_stderr(f"cannot write {what} to {path}: {error.strerror}")
        return 2
    print_stderr(f"{what}: {path}")
    return 0
