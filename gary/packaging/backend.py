"""The build backend (PEP 517): that of setuptools, after a look at the version of Python.

pip runs it before it reads ``requires-python``, and its own refusal does not say what to do.
"""

import sys

from setuptools import build_meta

if not (3, 11) <= sys.version_info[:2] < (3, 15):
    sys.exit(
        f"Gary needs Python 3.11 to 3.14, and this is {sys.version_info[0]}.{sys.version_info[1]}.\n"
        "uv brings one that fits. In a checkout, or with git+URL in place of the dot:\n"
        "    uv tool install --python 3.12 ."
    )


def __getattr__(hook: str) -> object:
    return getattr(build_meta, hook)
