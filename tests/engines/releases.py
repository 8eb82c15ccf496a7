"""Versions of Gary that an agent of the tests can be: the one in this checkout, and former ones out of its history."""

from __future__ import annotations

import fcntl
import io
import re
import shutil
import subprocess
import sys
import tarfile
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path

from simulations.releases.archive import read
from tests.archives import extract_all

REPOSITORY = Path(__file__).parents[2]
INSTALLED = REPOSITORY / "build" / "releases"
INSTALL_TIMEOUT_S = 600.0
PYTHONS = (sys.executable, "python3.12", "python3.11", "/usr/bin/python3.12", "/usr/bin/python3.11")
"""Where to look for a Python for former versions: 0.1 and 0.2 run only on 3.11 and 3.12."""
_IS_FIT = "import ensurepip, sys, venv; sys.exit(sys.version_info[:2] not in ((3, 11), (3, 12)))"


class ReleaseError(Exception):
    """A former version cannot be had; the text has the command and what it said."""


@dataclass(frozen=True, slots=True)
class Release:
    """One version, as it is installed on a host: where its code is, and the Python with all that it needs."""

    directory: Path
    python: Path

    def command(self, *words: str) -> list[str]:
        """The command line of ``gary words``."""
        return ["env", f"--chdir={self.directory}", str(self.python), "-m", "gary", *words]


PRESENT = Release(REPOSITORY, Path(sys.executable))


def released(version: str) -> Release:
    """A released version, with the libraries that its ``requirements.lock`` names and without development tools.

    It is installed from the history when it is first wanted, which takes half a minute, and stays until ``make clean``.
    Raises ``ReleaseError``.
    """
    commit, _ = read(version)
    directory = INSTALLED / commit
    once(directory, lambda: _install(commit, directory))
    return Release(directory, directory / ".venv" / "bin" / "python")


def once(directory: Path, fill: Callable[[], None]) -> None:
    """Have ``directory`` filled unless that has been done, by one process at a time; what was left half done goes."""
    directory.parent.mkdir(parents=True, exist_ok=True)
    is_done = directory / ".done"
    with directory.with_name(f"{directory.name}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if is_done.exists():
            return
        if directory.exists():
            shutil.rmtree(directory)
        directory.mkdir()
        fill()
        is_done.touch()


def former_python(candidates: Sequence[str] = PYTHONS) -> str:
    """The first of ``candidates`` that former versions can be installed with. Raises ``ReleaseError``."""
    for python in filter(None, map(shutil.which, candidates)):
        if subprocess.run([python, "-c", _IS_FIT], capture_output=True, check=False).returncode == 0:
            return python
    raise ReleaseError("cannot install former versions of Gary: put python3.11 or python3.12, with venv, on PATH")


def _install(commit: str, directory: Path) -> None:
    tree = _run(["git", "-C", str(REPOSITORY), "archive", "--format=tar", commit])
    with tarfile.open(fileobj=io.BytesIO(tree)) as archive:
        extract_all(archive, directory)
    versions = directory / "build" / "versions.txt"
    versions.parent.mkdir()
    pinned = re.findall(r"^[a-z0-9][a-z0-9._-]*==[^\\\n]+", (directory / "requirements.lock").read_text(), re.MULTILINE)
    versions.write_text("\n".join(pinned))
    _run([former_python(), "-m", "venv", str(directory / ".venv")])
    python = str(directory / ".venv" / "bin" / "python")
    install = [python, "-m", "pip", "install", "--quiet", "--constraint", str(versions)]
    _run([*install, "setuptools"])
    _run([*install, "--no-build-isolation", "--editable", str(directory)])
    _run([python, "-m", "compileall", "-q", *(str(directory / package) for package in ("crdt", "gossip", "gary"))])


def _run(command: Sequence[str]) -> bytes:
    done = subprocess.run(command, capture_output=True, timeout=INSTALL_TIMEOUT_S, check=False)
    if done.returncode:
        said = done.stderr.decode(errors="replace").strip()
        raise ReleaseError(f"{' '.join(command)}: exit code {done.returncode}: {said}")
    return done.stdout
