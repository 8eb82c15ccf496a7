"""The Docker versions that test hosts can run.

Tests use the current one unless they name another. ``GARY_TEST_DOCKER`` changes that default.
"""

from __future__ import annotations

import os
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.engines.debian_packages import suite
from tests.engines.releases import REPOSITORY, once

VARIABLE = "GARY_TEST_DOCKER"
UNPACKED = REPOSITORY / "build" / "docker"
SUITE = "forky"
PACKAGES = ("docker.io", "docker-cli", "docker-buildx", "containerd", "tini-static")
_PROGRAMS = ("usr/sbin", "usr/bin", "usr/libexec/docker/cli-plugins")


@dataclass(frozen=True, slots=True)
class Docker:
    """A Docker version: unpacked from Debian's ``SUITE`` if ``is_current``, otherwise installed on this machine."""

    is_current: bool
    has_containerd_store: bool
    has_iptables: bool = True
    has_live_restore: bool = False

    @property
    def environment(self) -> dict[str, str]:
        """The environment that selects this version's programs. The first use downloads them."""
        if not self.is_current:
            return {}
        return {"PATH": os.pathsep.join([*(str(unpacked() / programs) for programs in _PROGRAMS), os.environ["PATH"]])}

    @property
    def settings(self) -> dict[str, object]:
        """The settings for this version's ``daemon.json``."""
        features = {"features": {"containerd-snapshotter": self.has_containerd_store}} if self.is_current else {}
        return {"iptables": self.has_iptables, "live-restore": self.has_live_restore, **features}


CURRENT = Docker(is_current=True, has_containerd_store=True)
CLASSIC = Docker(is_current=True, has_containerd_store=False)
INSTALLED = Docker(is_current=False, has_containerd_store=False)
VERSIONS = {"current": CURRENT, "classic": CLASSIC, "installed": INSTALLED}
DEFAULT = VERSIONS[os.environ.get(VARIABLE, "current")]
PLATFORM = (pytest.mark.soak, pytest.mark.platform)
"""The markers of a test on another engine than the current Docker."""


def variant(docker: Docker) -> object:
    """Return ``docker`` as a test's parameter. Any but the default belongs to the soak's platforms."""
    (name,) = (name for name, each in VERSIONS.items() if each == docker)
    return pytest.param(docker, id=name, marks=() if docker == DEFAULT else PLATFORM)


def also_on(*others: Docker, fixture: str = "docker") -> pytest.MarkDecorator:
    """Return a marker that runs a test on the default Docker, and on the ``others`` in the soak's platforms."""
    return pytest.mark.parametrize(fixture, [*map(variant, dict.fromkeys((DEFAULT, *others)))], indirect=True)


def buildx() -> Path:
    """Return the path of the buildx plugin, which works with all of these versions."""
    return unpacked() / _PROGRAMS[-1] / "docker-buildx"


def unpacked() -> Path:
    """Return the directory of the unpacked Docker, which is cached until ``make clean``. Raises ``CommandError``."""
    once(UNPACKED, _unpack)
    return UNPACKED


def _unpack() -> None:
    """Unpack the packages. Their programs use the machine's libraries and its runc."""
    with suite(SUITE) as debian:
        debian.unpack(UNPACKED, *PACKAGES)
