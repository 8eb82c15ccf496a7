"""Tests that need real engines are skipped by name where none can run, and fail instead where they are required."""

from __future__ import annotations

import os
import platform
import shutil
import subprocess
from collections.abc import Sequence
from pathlib import Path

import pytest

from tests.engines.agents import fake_time_library
from tests.engines.engines import missing_for_engines


def require_engines() -> None:
    """Where engines cannot run: skip the calling test with the reason, or fail it when ``GARY_REQUIRE_ENGINES=1``."""
    _require(missing_for_engines())


def require_c_compiler() -> None:
    """Likewise where C cannot be compiled."""
    _require("" if shutil.which("cc") else "there is no C compiler (Debian: gcc libc6-dev python3-dev)")


def require_other_clocks() -> None:
    """Likewise where a process cannot be given another clock."""
    _require("" if fake_time_library() else "libfaketime is not installed (Debian: faketime)")


def require_programs(*names: str) -> None:
    """Likewise where servers are missing that the tests' containers run; each has a Debian package of its name."""
    missing = [name for name in names if shutil.which(name) is None]
    _require(f"not installed: {', '.join(missing)}" if missing else "")


def require_packages(*names: str) -> None:
    """Likewise where packages of Debian are missing."""
    _require("" if shutil.which("dpkg-query") else "this is no Debian")
    asked = subprocess.run(["dpkg-query", "--status", *names], capture_output=True, text=True, check=False)
    are_there = asked.stdout.count(" ok installed\n") == len(names)
    _require("" if are_there else f"not all of these are installed: {' '.join(names)}")


def require_compilers() -> None:
    """Likewise where programs cannot be built with glibc, with musl and with Go."""
    missing = [name for name in ("gcc", "musl-gcc", "go") if shutil.which(name) is None]
    _require(f"not installed: {', '.join(missing)} (Debian: gcc libc6-dev musl-tools golang-go)" if missing else "")


def docker_compose() -> str:
    """The program with which the reading of files is compared; likewise where it is missing."""
    found = os.environ.get("GARY_TEST_COMPOSE", "")
    _require("" if found else "GARY_TEST_COMPOSE does not name the program of Docker Compose 2.40")
    return found


def require_debian() -> None:
    """Likewise where the package for Debian 12 cannot be built, or no such system be made and booted."""
    _require("" if os.geteuid() == 0 else "booting a Debian needs root")
    _require("" if platform.freedesktop_os_release().get("VERSION_CODENAME") == "bookworm" else "this is no Debian 12")
    missing = [name for name in ("debootstrap", "systemd-nspawn") if shutil.which(name) is None]
    _require(f"not installed: {', '.join(missing)} (Debian: debootstrap systemd-container)" if missing else "")


def postgresql() -> Sequence[str]:
    """PostgreSQL's installed programs and what they read, by path; likewise where it is missing."""
    found = sorted(Path("/usr/lib/postgresql").glob("*/bin/postgres"))
    _require("" if found else "PostgreSQL is not installed (Debian: postgresql)")
    programs, version = found[-1].parent, found[-1].parent.parent
    modules = [str(version / "lib" / f"{name}.so") for name in ("dict_snowball", "plpgsql")]
    return [
        *(str(programs / name) for name in ("initdb", "postgres", "pgbench", "psql")),
        *modules,
        f"/usr/share/postgresql/{version.name}",
    ]


def _require(reason: str) -> None:
    if not reason:
        return
    if os.environ.get("GARY_REQUIRE_ENGINES") == "1":
        pytest.fail(f"engines are required here (GARY_REQUIRE_ENGINES=1), but {reason}", pytrace=False)
    pytest.skip(reason)
