"""Tests that builds include the agent's dependencies, and that an unsupported Python is refused with a hint."""

from __future__ import annotations

import re
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest
from packaging.requirements import Requirement

REPOSITORY = Path(__file__).parents[2]
PROJECT = tomllib.loads((REPOSITORY / "pyproject.toml").read_text())
FIX = "uv tool install --python 3.14 ."


def _run(*command: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(command, cwd=REPOSITORY, capture_output=True, text=True, timeout=120, check=False)


def _lines(lock: str) -> set[str]:
    """Return the versions and hashes, without markers: a development tool may need a library on more Pythons."""
    lines = (REPOSITORY / lock).read_text().splitlines()
    return {re.split(r" [;\\]", line)[0] for line in lines if not line.lstrip().startswith("#")}


def _name(requirement: str) -> str:
    return re.split(r"[^\w.-]", requirement)[0]


def test_the_package_has_the_tested_versions_and_no_development_tools() -> None:
    lines = _lines("requirements-agent.lock")
    assert lines <= _lines("requirements.lock")
    names = set(map(_name, lines))
    assert names >= set(map(_name, PROJECT["project"]["dependencies"]))
    for extra in PROJECT["project"]["optional-dependencies"].values():
        assert names.isdisjoint(map(_name, extra))


def test_the_package_needs_no_marker_that_is_false_for_the_release_candidate_of_ubuntu() -> None:
    assert "python_full_version" not in (REPOSITORY / "requirements-agent.lock").read_text()


@pytest.mark.parametrize("target", ["env", "wheel", "package"])
@pytest.mark.parametrize("python", ["", "false"])
def test_make_suggests_uv_if_no_python_is_supported(tmp_path: Path, target: str, python: str) -> None:
    result = _run("make", target, f"PYTHON={python}", f"VENV={tmp_path}/venv", f"DIST={tmp_path}")
    assert result.returncode != 0
    assert FIX in result.stderr
    assert f"make {target} PYTHON=" in result.stderr
    assert not list(tmp_path.iterdir())


@pytest.mark.long
@pytest.mark.parametrize(("minor", "is_refused"), [(10, True), (11, False), (14, False), (15, False)])
def test_the_build_backend_suggests_uv_if_python_is_unsupported(minor: int, is_refused: bool) -> None:
    code = f"import sys, setuptools.build_meta; sys.version_info = (3, {minor}, 0)\n"
    code += f"from {PROJECT['build-system']['build-backend']} import build_editable, build_sdist, build_wheel"
    result = _run(sys.executable, "-c", code)
    assert (result.returncode != 0, FIX in result.stderr) == (is_refused, is_refused), result.stderr


def test_a_checkout_of_git_for_windows_has_the_same_packages(tmp_path: Path) -> None:
    settings = ("-c", "core.autocrlf=true", "-c", "core.symlinks=false")
    files = _run("git", "ls-files", "gary/packaging", "gary/cli/setup").stdout.split()
    assert _run("git", *settings, "checkout-index", f"--prefix={tmp_path}/", *files).returncode == 0
    assert "gary/packaging/package.sh" in files
    assert [name for name in files if b"\r" in (tmp_path / name).read_bytes() or (REPOSITORY / name).is_symlink()] == []


@pytest.mark.parametrize(
    ("laptop", "omitted"),
    [({"python_version": "3.15"}, {"pynng", "automerge"}), ({"sys_platform": "darwin"}, {"cryptography"})],
)
def test_a_laptop_needs_no_library_that_has_no_wheel_for_it(laptop: dict[str, str], omitted: set[str]) -> None:
    requirements = map(Requirement, PROJECT["project"]["dependencies"])
    assert omitted.isdisjoint(each.name for each in requirements if not each.marker or each.marker.evaluate(laptop))
