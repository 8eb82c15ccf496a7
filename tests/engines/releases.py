"""The versions of Gary that a test agent can run: this checkout, and past releases from the Git history."""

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

from tests.archives import extract_all

REPOSITORY = Path(__file__).parents[2]
INSTALLED = REPOSITORY / "build" / "releases"
COMMITS = {
    "0.1.0": "2cad500a2c32043d03ba818b9d35948c9a52beaa",
    "0.2.0": "66dde0ae36ae94a706fc744c92308d8b2bdf7650",
    "0.14.0": "a2ee67ee7d2855229dd811d81a78f33023f42123",
    "0.15.0": "01ca8f003bf906bfa103fa7d430e30d6376457f9",
    "0.16.0": "150fa64b09a9d11cc8863eb1e6db27be43842549",
    "0.17.0": "91494b70803e9a781738699570e0382ae24b05f5",
    "0.18.0": "36d8fc56de941f70bfa3ec370c2b805c946888df",
}
PREVIOUS = list(COMMITS)[-1]
BASELINE = "0.17.0"
"""The release to which the targets of the benchmark ``overhead`` refer."""
INSTALL_TIMEOUT_S = 600.0
PYTHONS = ("/usr/bin/python3", sys.executable, "python3.12", "python3.11")
"""Candidate interpreters for past releases: 0.1 and 0.2 run only on Python 3.11 and 3.12."""
_IS_SUPPORTED = "import ensurepip, sys, venv; sys.exit(sys.version_info[:2] not in ((3, 11), (3, 12)))"


class ReleaseError(Exception):
    """A past release cannot be installed. The message includes the command and its output."""


@dataclass(frozen=True, slots=True)
class Release:
    """An installed version of Gary: its source directory, and a Python that has its dependencies."""

    directory: Path
    python: Path

    def command(self, *words: str) -> list[str]:
        """Return the command line that runs ``gary`` with the arguments ``words``."""
        return ["env", f"--chdir={self.directory}", str(self.python), "-m", "gary", *words]


PRESENT = Release(REPOSITORY, Path(sys.executable))


def released(version: str) -> Release:
    """Return the released ``version``; see ``installed``."""
    return installed(COMMITS[version])


def installed(commit: str) -> Release:
    """Return Gary at ``commit``, with the libraries from its ``requirements.lock`` and no development tools.

    The first use installs it from the Git history, which takes half a minute. It is cached until ``make clean``. Raises
    ``ReleaseError``.
    """
    directory = INSTALLED / commit
    once(directory, lambda: _install(commit, directory))
    return Release(directory, directory / ".venv" / "bin" / "python")


def once(directory: Path, fill: Callable[[], None]) -> None:
    """Call ``fill`` to populate ``directory`` unless that is already done. It locks, and discards partial results."""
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
    """Return the first of ``candidates`` that can install past releases. Raises ``ReleaseError``."""
    for python in filter(None, map(shutil.which, candidates)):
        if subprocess.run([python, "-c", _IS_SUPPORTED], capture_output=True, check=False).returncode == 0:
            return python
    raise ReleaseError("cannot install former versions of Gary: put python3.11 or python3.12, with venv, on PATH")


def check_out(commit: str, directory: Path) -> None:
    """Write the files of ``commit`` to ``directory``. Raises ``ReleaseError``."""
    tree = _run(["git", "-C", str(REPOSITORY), "archive", "--format=tar", commit])
    with tarfile.open(fileobj=io.BytesIO(tree)) as archive:
        extract_all(archive, directory)


def _install(commit: str, directory: Path) -> None:
    check_out(commit, directory)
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
        errors = done.stderr.decode(errors="replace").strip()
        raise ReleaseError(f"{' '.join(command)}: exit code {done.returncode}: {errors}")
    return done.stdout
