"""Installs this checkout with other versions of Python or of its libraries.

micromamba downloads the Pythons from conda-forge. Those builds lack several functions of ``os`` (see
``gary/system/syscalls.py``), like other portable builds.
"""

from __future__ import annotations

import hashlib
import subprocess
import sys
import tomllib
from pathlib import Path

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name
from packaging.version import Version

from tests.engines.releases import INSTALL_TIMEOUT_S, REPOSITORY, Release, ReleaseError, once

SUPPORTED = ("3.11", "3.12", "3.13", "3.14")
INSTALLED = REPOSITORY / "build" / "pythons"
LIBRARY_TESTS = {
    ("typer", "rich"): ("tests/gary/cli",),
    ("aiohttp", "aiodocker", "prometheus-client"): ("tests/gary/api", "tests/gary/runtime"),
    ("pyyaml",): ("tests/gary/compose",),
    ("cronsim",): ("tests/gary/spec/test_schedules.py", "tests/gary/core/deployments/test_scheduled_runs.py"),
    ("msgpack", "automerge"): (
        "tests/crdt",
        "tests/gary/core/deployments/test_document.py",
        "tests/gary/core/messaging/test_messages.py",
        "tests/gary/core/storage/test_records.py",
        "tests/gary/spec/test_codec.py",
        "tests/gossip/test_fuzz.py",
        "tests/gossip/test_messages.py",
    ),
    ("cryptography", "pynng"): ("tests/gary/daemon", "tests/gossip/connections/test_nng_tls.py"),
    ("apprise", "requests"): ("tests/gary/daemon/notifications/test_sender_process.py",),
    ("pyfastcdc",): ("tests/gary/transfer/test_edited_uploads.py",),
    ("pynacl",): ("tests/gary/core/access/trust",),
}
"""The tests that exercise each group of libraries."""

_AGENT_LOCK = REPOSITORY / "requirements-agent.lock"
_LOCK = REPOSITORY / "requirements.lock"
_PROJECT = REPOSITORY / "pyproject.toml"
_TEST_TOOLS = ("dnslib", "hypothesis", "pytest", "pytest-asyncio", "pytest-timeout", "selenium", "setuptools")
_QUICK_TIMEOUT_S = 2400.0


def with_python(version: str) -> Release:
    """Return this checkout with Python ``version`` and only the libraries in ``requirements-agent.lock``.

    It is installed on first use, and again when a lock file or ``pyproject.toml`` changes. Needs ``micromamba``. Raises
    ``ReleaseError``.
    """
    directory = _directory(version) / "agent"
    python = directory / "prefix" / "bin" / "python"

    def install() -> None:
        _download_python(version, directory / "prefix")
        _pip_install(python, "--only-binary", ":all:", "--require-hashes", "--requirement", _AGENT_LOCK)
        _pip_install(python, "--constraint", _LOCK, "setuptools")
        _pip_install(python, "--no-deps", "--no-build-isolation", "--editable", REPOSITORY)

    once(directory, install)
    return Release(REPOSITORY, python)


def on_a_laptop(version: str) -> Release:
    """Like ``with_python``, but pip chooses the libraries, as for ``pipx install .``. None may need a compiler."""
    directory = _directory(version) / "laptop"
    python = directory / "prefix" / "bin" / "python"

    def install() -> None:
        _download_python(version, directory / "prefix")
        _pip_install(python, "--only-binary", ":all:", "--editable", REPOSITORY)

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


def lowest_versions() -> dict[str, Version]:
    """Return the lowest version that ``pyproject.toml`` allows of each direct dependency, for the running Python."""
    lowest = {}
    for requirement in map(Requirement, tomllib.loads(_PROJECT.read_text())["project"]["dependencies"]):
        bounds = [Version(bound.version) for bound in requirement.specifier if bound.operator in (">=", "==", "~=")]
        assert bounds, f"{requirement} has no lower bound"
        if requirement.marker is None or requirement.marker.evaluate():
            lowest[canonicalize_name(requirement.name)] = max(bounds)
    return lowest


def with_lowest_versions() -> Release:
    """Return this checkout with ``lowest_versions`` and the locked test tools. Raises ``ReleaseError``.

    pip chooses the indirect dependencies, because the locked ones need not fit the lowest direct ones.
    """
    directory = _directory(f"lowest-{sys.implementation.cache_tag}")
    python = directory / "bin" / "python"

    def install() -> None:
        tools = [word for word in _LOCK.read_text().split() if "==" in word and word.split("==")[0] in _TEST_TOOLS]
        _run(sys.executable, "-m", "venv", directory)
        _pip_install(python, *tools, *(f"{name}=={version}" for name, version in lowest_versions().items()))
        _pip_install(python, "--no-deps", "--no-build-isolation", "--editable", REPOSITORY)

    once(directory, install)
    return Release(REPOSITORY, python)


def run_module(release: Release, *arguments: str, timeout_s: float = INSTALL_TIMEOUT_S) -> str:
    """Run ``python -m`` with ``arguments`` in ``release``, assert that it succeeds, and return its output."""
    command = [str(release.python), "-m", *arguments]
    done = subprocess.run(
        command, cwd=release.directory, capture_output=True, text=True, timeout=timeout_s, check=False
    )
    assert done.returncode == 0, f"{' '.join(command)}\n{done.stdout}{done.stderr}"
    return done.stdout


def run_quick_tests(release: Release, *paths: str) -> None:
    """Assert that the tests of ``make test`` pass in ``release``: those in ``paths``, or all."""
    quick = "-m", "not (engine or long or soak)", "--hypothesis-profile", "fast"
    run_module(release, "pytest", "--quiet", "--tb=short", *quick, *paths, timeout_s=_QUICK_TIMEOUT_S)


def _directory(version: str) -> Path:
    inputs = b"".join(file.read_bytes() for file in (_LOCK, _AGENT_LOCK, _PROJECT))
    return INSTALLED / f"{version}-{hashlib.sha256(inputs).hexdigest()[:8]}"


def _download_python(version: str, prefix: Path) -> None:
    create = ["micromamba", "create", "--quiet", "--yes", "--override-channels", "--channel", "conda-forge"]
    _run(*create, "--prefix", prefix, f"python={version}", "pip")


def _pip_install(python: Path, *arguments: str | Path) -> None:
    _run(python, "-m", "pip", "install", "--quiet", "--no-compile", *arguments)


def _run(*command: str | Path) -> None:
    done = subprocess.run(command, capture_output=True, text=True, timeout=INSTALL_TIMEOUT_S, check=False)
    if done.returncode:
        raise ReleaseError(f"{' '.join(map(str, command))}: exit code {done.returncode}: {done.stderr.strip()}")
