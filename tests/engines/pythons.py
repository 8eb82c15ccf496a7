"""Installs this checkout under other versions of Python, which micromamba downloads from conda-forge.

Those builds lack several functions of ``os`` (see ``gary/syscalls.py``), like other portable builds.
"""

from __future__ import annotations

import hashlib
import subprocess
from pathlib import Path

from tests.engines.releases import INSTALL_TIMEOUT_S, REPOSITORY, Release, ReleaseError, once

SUPPORTED = ("3.11", "3.12", "3.13", "3.14")
INSTALLED = REPOSITORY / "build" / "pythons"

_AGENT_LOCK = REPOSITORY / "requirements-agent.lock"
_LOCK = REPOSITORY / "requirements.lock"


def with_python(version: str) -> Release:
    """Return this checkout with Python ``version`` and only the libraries in ``requirements-agent.lock``.

    It is installed on first use, and again when a lock file or ``pyproject.toml`` changes. Needs ``micromamba``. Raises
    ``ReleaseError``.
    """
    directory = _directory(version) / "agent"
    python = directory / "prefix" / "bin" / "python"

    def install() -> None:
        create = ["micromamba", "create", "--quiet", "--yes", "--override-channels", "--channel", "conda-forge"]
        _run(*create, "--prefix", directory / "prefix", f"python={version}", "pip")
        _pip_install(python, "--only-binary", ":all:", "--require-hashes", "--requirement", _AGENT_LOCK)
        _pip_install(python, "--constraint", _LOCK, "setuptools")
        _pip_install(python, "--no-deps", "--no-build-isolation", "--editable", REPOSITORY)

    once(directory, install)
    return Release(REPOSITORY, python)


def with_test_tools(version: str) -> Release:
    """Like ``with_python``, with everything in ``requirements.lock`` as well, so that it can run the tests."""
    agent = with_python(version)
    directory = _directory(version) / "tests"
    python = directory / "bin" / "python"

    def install() -> None:
        _run(agent.python, "-m", "venv", "--system-site-packages", "--without-pip", directory)
        _pip_install(python, "--only-binary", ":all:", "--require-hashes", "--requirement", _LOCK)
        _pip_install(python, "--no-deps", "--no-build-isolation", "--editable", REPOSITORY / "docs/extending/grpc")

    once(directory, install)
    return Release(REPOSITORY, python)


def _directory(version: str) -> Path:
    inputs = b"".join(file.read_bytes() for file in (_LOCK, _AGENT_LOCK, REPOSITORY / "pyproject.toml"))
    return INSTALLED / f"{version}-{hashlib.sha256(inputs).hexdigest()[:8]}"


def _pip_install(python: Path, *arguments: str | Path) -> None:
    _run(python, "-m", "pip", "install", "--quiet", "--no-compile", *arguments)


def _run(*command: str | Path) -> None:
    done = subprocess.run(command, capture_output=True, text=True, timeout=INSTALL_TIMEOUT_S, check=False)
    if done.returncode:
        raise ReleaseError(f"{' '.join(map(str, command))}: exit code {done.returncode}: {done.stderr.strip()}")
