"""A small temporary Git checkout, on which the tests run ``make changed`` and ``make soak``."""

from __future__ import annotations

import os
import subprocess
import sys
import textwrap
from collections.abc import Mapping
from pathlib import Path

REPOSITORY = Path(__file__).parents[1]


class SampleProject:
    def __init__(self, root: Path) -> None:
        self.root = root

    def create(self, files: Mapping[str, str]) -> None:
        for name, text in {".gitignore": "build\n__pycache__\n", **files}.items():
            self.write(name, text)
        self._git("init")
        self.commit()

    def write(self, name: str, text: str) -> None:
        (self.root / name).parent.mkdir(parents=True, exist_ok=True)
        (self.root / name).write_text(textwrap.dedent(text))

    def edit(self, name: str, old: str, new: str) -> None:
        text = (self.root / name).read_text()
        assert old in text
        self.write(name, text.replace(old, new))

    def commit(self) -> None:
        self._git("add", "--all")
        self._git("-c", "user.name=Test", "-c", "user.email=test@example.com", "commit", "--allow-empty", "-m", "Edit")

    def run_module(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        """Run ``python -m`` in its own process group, and return its exit code and its combined output."""
        return self.run(sys.executable, "-m", *arguments)

    def _git(self, *arguments: str) -> None:
        done = self.run("git", *arguments)
        assert done.returncode == 0, done.stdout

    def run(self, *command: str) -> subprocess.CompletedProcess[str]:
        # The variables of the outer make, pytest and Git must not reach the inner ones.
        environment = {"PATH": os.environ["PATH"], "PYTHONPATH": str(REPOSITORY), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
        return subprocess.run(
            command,
            cwd=self.root,
            env=environment,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            process_group=0,
            check=False,
        )
