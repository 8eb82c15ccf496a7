"""The PEP 517 build backend: it checks the Python version and then delegates to setuptools.

pip runs the backend before it checks ``requires-python``, and pip's own error does not suggest a fix.
"""

import sys

from setuptools import build_meta

if sys.version_info[:2] < (3, 11):  # noqa: UP036
    sys.exit(
        f"Gary needs Python 3.11 or later, and this is {sys.version_info[0]}.{sys.version_info[1]}.\n"
        "uv can install a supported version. Run this in a checkout, or replace the dot with git+URL:\n"
        "    uv tool install --python 3.14 ."
    )


def __getattr__(hook: str) -> object:
    return getattr(build_meta, hook)
