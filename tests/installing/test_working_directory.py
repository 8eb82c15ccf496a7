"""Tests that files in the working directory do not shadow the modules of the processes that ``gary`` starts."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

pytestmark = pytest.mark.long

REPOSITORY = Path(__file__).parents[2]
GARY = Path(sys.executable).with_name("gary")
# Runtimes are looked up only after the exec into the agent process, so the error shows that it started.
AGENT = ("agent", "--config", os.devnull, "--state-dir", "state", "--bind", "127.0.0.1:7946", "--runtime", "nomad")


@pytest.fixture
def checkout() -> Iterator[Path]:
    """A copy of Gary in a directory named gary, which fails if it is imported as the package."""
    with tempfile.TemporaryDirectory(prefix="g-") as directory:
        folder = Path(directory) / "gary"
        for package in ("gary", "gossip", "crdt"):
            shutil.copytree(REPOSITORY / package, folder / package)
        (folder / "__init__.py").write_text("raise SystemExit('the folder was imported')")
        yield folder


def _stderr(command: list[str | Path], directory: Path, search_path: str) -> str:
    environment = os.environ | {"PYTHONPATH": search_path}
    return subprocess.run(
        command, cwd=directory, env=environment, capture_output=True, text=True, timeout=180, check=False
    ).stderr


def test_the_agent_starts_in_the_directory_above_its_checkout(checkout: Path) -> None:
    assert "nomad" in _stderr([GARY, *AGENT], checkout.parent, str(checkout))


def test_the_demo_runs_beside_a_folder_named_gary(checkout: Path) -> None:
    command: list[str | Path] = [GARY, "demo", "--runtime", "process", "--json"]
    assert "8 replicas are healthy again" in _stderr(command, checkout.parent, str(REPOSITORY))


def test_a_checkout_that_is_not_installed_starts_its_own_agent(checkout: Path) -> None:
    (checkout / "gary/daemon/launch.py").write_text("raise SystemExit('its own')")
    assert _stderr([sys.executable, "-m", "gary", *AGENT], checkout, "") == "its own\n"
