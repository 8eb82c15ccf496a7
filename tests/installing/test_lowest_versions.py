"""Gary works with the lowest versions of its direct dependencies that ``pyproject.toml`` allows."""

from __future__ import annotations

import json
import re

import pytest
from packaging.utils import canonicalize_name
from packaging.version import Version

from tests.engines.pythons import LIBRARY_TESTS, lowest_versions, run_module, run_quick_tests, with_lowest_versions
from tests.engines.releases import REPOSITORY, Release


@pytest.fixture
def lowest() -> Release:
    return with_lowest_versions()


@pytest.mark.soak
@pytest.mark.platform
def test_the_lowest_versions_are_installed_and_compatible(lowest: Release) -> None:
    listed = json.loads(run_module(lowest, "pip", "list", "--format", "json"))
    installed = {canonicalize_name(each["name"]): Version(each["version"]) for each in listed}
    assert {name: installed[name] for name in lowest_versions()} == lowest_versions()
    run_module(lowest, "pip", "check")


def test_every_dependency_has_tests() -> None:
    assert {name for names in LIBRARY_TESTS for name in names} | {"joblib"} == lowest_versions().keys()


@pytest.mark.soak
@pytest.mark.platform
def test_every_command_prints_its_help(lowest: Release) -> None:
    commands = re.findall(r"(?m)^## `(gary .+)`$", (REPOSITORY / "docs/reference/cli.md").read_text())
    assert "gary deploy" in commands
    for command in ("gary", *commands):
        assert f"usage: {command} " in run_module(lowest, *command.split(), "--help").lower()


@pytest.mark.soak
@pytest.mark.platform
def test_joblib_runs_simulations_in_worker_processes(lowest: Release) -> None:
    seeds = "seeds", "--replicated", "--fixed", "1", "--fresh", "0s", "--workers", "2"
    assert "none of 1 failed" in run_module(lowest, "simulations", *seeds)


@pytest.mark.parametrize("libraries", LIBRARY_TESTS, ids="-".join)
@pytest.mark.soak
@pytest.mark.platform
def test_the_quick_tests_pass_with_the_lowest(libraries: tuple[str, ...], lowest: Release) -> None:
    run_quick_tests(lowest, *LIBRARY_TESTS[libraries])
