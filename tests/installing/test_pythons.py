"""The tests pass under each supported Python, and the locked libraries have wheels for it on arm64."""

from __future__ import annotations

from pathlib import Path

import pytest

from gary.cli.command_table import MODULES
from tests.engines.pythons import (
    LIBRARY_TESTS,
    SUPPORTED,
    on_a_laptop,
    run_module,
    run_quick_tests,
    with_python,
    with_test_tools,
)
from tests.engines.requirement import require_programs

pytestmark = [pytest.mark.soak, pytest.mark.platform, pytest.mark.timeout(2400)]

GLIBC_MINOR_MAX = 36
"""The glibc of Debian 12 is 2.36."""


@pytest.fixture(autouse=True)
def micromamba() -> None:
    require_programs("micromamba")


def test_the_quick_tests_pass_with_the_oldest_python() -> None:
    """CI runs them with the newest."""
    run_quick_tests(with_test_tools(SUPPORTED[0]))


@pytest.mark.parametrize("version", SUPPORTED[1:-1])
def test_the_quick_tests_of_libraries_and_system_calls_pass_with(version: str) -> None:
    """All quick tests run with an older and a newer Python. What else differs between builds is in these."""
    paths = (path for paths in LIBRARY_TESTS.values() for path in paths)
    run_quick_tests(with_test_tools(version), "tests/gary/system/test_syscalls.py", *paths)


@pytest.mark.parametrize("version", SUPPORTED)
def test_all_locked_libraries_have_wheels_for_arm64_with(version: str, tmp_path: Path) -> None:
    """pip evaluates the lock's markers for the Python that runs it, whatever the platform."""
    tags = ["manylinux2014", *(f"manylinux_2_{minor}" for minor in range(17, GLIBC_MINOR_MAX + 1))]
    download = ["pip", "download", "--quiet", "--dest", str(tmp_path), *(f"--platform={tag}_aarch64" for tag in tags)]
    locked = ["--only-binary", ":all:", "--require-hashes", "--requirement", "requirements.lock"]
    run_module(with_python(version), *download, *locked)
    assert list(tmp_path.glob("automerge-*aarch64.whl"))


def test_the_command_line_works_with_a_python_that_is_too_new_for_an_agent() -> None:
    laptop = on_a_laptop("3.15")
    assert "x-gary" in run_module(laptop, "gary", "https", "--print")
    for command in MODULES.keys() - {"agent", "demo", "simulate"}:
        assert "Usage" in run_module(laptop, "gary", command, "--help")
    with pytest.raises(AssertionError, match="the agent command needs Python"):
        run_module(laptop, "gary", "agent")
