"""Build the command line that starts one of Gary's modules as a Python subprocess."""

from __future__ import annotations

import sys
from pathlib import Path

SMALL_CODE = ("-X", "no_debug_ranges")
"""Python's option to save memory by keeping no column numbers. Tracebacks still name the lines."""


def module_command(module: str, *arguments: str) -> list[str]:
    """Return the command line that runs ``module`` from the same Gary installation as this process.

    ``python -m`` searches the working directory first, where any folder named ``gary`` would hide the package. ``-P``
    prevents that. It is omitted only if this process itself imported Gary from the working directory, as in a checkout.
    """
    is_found_here = not sys.flags.safe_path and Path(sys.path[0]).resolve() == Path(__file__).resolve().parents[2]
    return [sys.executable, *SMALL_CODE, *([] if is_found_here else ["-P"]), "-m", module, *arguments]
