"""The tests pass under each supported Python, and the locked libraries have wheels for it on arm64."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from tests.engines.pythons import SUPPORTED, with_python, with_test_tools
from tests.engines.releases import REPOSITORY
from tests.engines.requirement import require_programs

pytestmark = pytest.mark.long

SENSITIVE = (
    "tests/crdt/test_library_versions.py",
    "tests/crdt/test_bad_input.py",
    "tests/gary/mounts/test_preparing.py",
    "tests/gary/runtime/test_engine_over_tls.py",
    "tests/gary/runtime/test_process.py",
    "tests/gary/test_filesystem.py",
    "tests/gary/test_syscalls.py",
    "tests/gossip/test_nng_tls.py",
)
"""The tests that depend most on Python's version or build: Automerge, tarfile, TLS, pathlib and system calls."""
QUICK = ("-m", "not engine and not long and not soak", "--hypothesis-profile", "fast")
GLIBC_MINOR_MAX = 36
"""The glibc of Debian 12 is 2.36."""


@pytest.fixture(autouse=True)
def micromamba() -> None:
    require_programs("micromamba")


def _succeeds(python: Path, *arguments: str, timeout_s: float) -> None:
    command = [str(python), "-m", *arguments]
    done = subprocess.run(command, cwd=REPOSITORY, capture_output=True, text=True, timeout=timeout_s, check=False)
    assert done.returncode == 0, f"{' '.join(command)}\n{done.stdout}{done.stderr}"


@pytest.mark.soak
@pytest.mark.parametrize("version", ["3.13", "3.14"])
def test_the_version_sensitive_tests_pass_with(version: str) -> None:
    _succeeds(with_test_tools(version).python, "pytest", "--quiet", *QUICK, *SENSITIVE, timeout_s=600)


@pytest.mark.soak
@pytest.mark.parametrize("version", SUPPORTED)
def test_the_quick_tests_pass_with(version: str) -> None:
    _succeeds(with_test_tools(version).python, "pytest", "--quiet", *QUICK, timeout_s=7200)


@pytest.mark.soak
@pytest.mark.parametrize("version", SUPPORTED)
def test_all_locked_libraries_have_wheels_for_arm64_with(version: str, tmp_path: Path) -> None:
    """pip evaluates the lock's markers for the Python that runs it, whatever the platform."""
    tags = ["manylinux2014", *(f"manylinux_2_{minor}" for minor in range(17, GLIBC_MINOR_MAX + 1))]
    download = ["pip", "download", "--quiet", "--dest", str(tmp_path), *(f"--platform={tag}_aarch64" for tag in tags)]
    locked = ["--only-binary", ":all:", "--require-hashes", "--requirement", "requirements.lock"]
    _succeeds(with_python(version).python, *download, *locked, timeout_s=600)
    assert list(tmp_path.glob("automerge-*aarch64.whl"))
