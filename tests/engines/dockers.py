"""The versions of Docker that the tests' hosts can run.

``GARY_TEST_DOCKER`` names the one that hosts run unless a test chooses another.
"""

from __future__ import annotations

import os
import shutil
from dataclasses import dataclass
from pathlib import Path

from tests.engines.namespaces import run
from tests.engines.releases import REPOSITORY, once

VARIABLE = "GARY_TEST_DOCKER"
UNPACKED = REPOSITORY / "build" / "docker"
SUITE = "forky"
PACKAGES = ("docker.io", "docker-cli", "docker-buildx", "containerd", "tini-static")
DOWNLOAD_TIMEOUT_S = 600.0
_PROGRAMS = ("usr/sbin", "usr/bin", "usr/libexec/docker/cli-plugins")


@dataclass(frozen=True, slots=True)
class Docker:
    """``is_current``: unpacked from Debian's suite ``SUITE``. Otherwise it is the one installed on this machine."""

    is_current: bool
    has_containerd_store: bool

    @property
    def environment(self) -> dict[str, str]:
        """Makes ``dockerd``, ``docker`` and ``containerd`` this version's. The first use downloads it."""
        if not self.is_current:
            return {}
        return {"PATH": os.pathsep.join([*(str(unpacked() / one) for one in _PROGRAMS), os.environ["PATH"]])}

    @property
    def settings(self) -> dict[str, object]:
        """For its ``daemon.json``."""
        return {"features": {"containerd-snapshotter": self.has_containerd_store}} if self.is_current else {}


CURRENT = Docker(is_current=True, has_containerd_store=True)
CLASSIC = Docker(is_current=True, has_containerd_store=False)
INSTALLED = Docker(is_current=False, has_containerd_store=False)
DEFAULT = {"current": CURRENT, "classic": CLASSIC, "installed": INSTALLED}[os.environ.get(VARIABLE, "current")]


def buildx() -> Path:
    """The program of the plug-in. It works with all of these versions."""
    return unpacked() / _PROGRAMS[-1] / "docker-buildx"


def unpacked() -> Path:
    """The root of the current Docker's files, which stay until ``make clean``. Raises ``CommandError``."""
    once(UNPACKED, _unpack)
    return UNPACKED


def _unpack() -> None:
    """Apt gets a state directory of its own, so nothing is installed and the machine's package lists stay as they are.

    The programs use the machine's libraries and its runc.
    """
    state = UNPACKED / "apt"
    for directory in ("lists/partial", "sources.list.d"):
        (state / directory).mkdir(parents=True)
    (state / "status").touch()
    keyring = "/usr/share/keyrings/debian-archive-keyring.gpg"
    (state / "sources.list").write_text(f"deb [signed-by={keyring}] {debian_mirror()} {SUITE} main\n")
    options = {
        "Dir::Etc::SourceList": state / "sources.list",
        "Dir::Etc::SourceParts": state / "sources.list.d",
        "Dir::State::Lists": state / "lists",
        "Dir::State::status": state / "status",
        "Dir::Cache": state,
        "APT::Sandbox::User": "root",
        "APT::Update::Error-Mode": "any",
    }
    apt = ["env", f"--chdir={state}", "apt-get", "-qq", *(f"--option={key}={value}" for key, value in options.items())]
    run([*apt, "update"], timeout_s=DOWNLOAD_TIMEOUT_S)
    run([*apt, "download", *PACKAGES], timeout_s=DOWNLOAD_TIMEOUT_S)
    for package in sorted(state.glob("*.deb")):
        run(["dpkg-deb", "--extract", str(package), str(UNPACKED)], timeout_s=DOWNLOAD_TIMEOUT_S)
    shutil.rmtree(state)


def debian_mirror() -> str:
    """Where this machine gets Debian's main packages."""
    query = ["apt-get", "indextargets", "--format", "$(REPO_URI)", "Created-By: Packages", "Label: Debian"]
    mirrors = run(query).split()
    assert mirrors, "apt knows no mirror of Debian: run 'apt-get update'"
    return mirrors[0]
