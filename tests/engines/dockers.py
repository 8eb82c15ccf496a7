"""The versions of Docker that the tests' hosts can run.

``GARY_TEST_DOCKER`` names the one that hosts run unless a test chooses another.
"""

from __future__ import annotations

import os
from dataclasses import dataclass
from pathlib import Path

from tests.engines.debian_packages import suite
from tests.engines.releases import REPOSITORY, once

VARIABLE = "GARY_TEST_DOCKER"
UNPACKED = REPOSITORY / "build" / "docker"
SUITE = "forky"
PACKAGES = ("docker.io", "docker-cli", "docker-buildx", "containerd", "tini-static")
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
    """The programs use the machine's libraries and its runc."""
    with suite(SUITE) as debian:
        debian.unpack(UNPACKED, *PACKAGES)
