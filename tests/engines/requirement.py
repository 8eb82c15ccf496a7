"""Prerequisite checks that skip a test, or fail it if ``GARY_REQUIRE_ENGINES=1``, when a tool is missing."""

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
    """Skip the calling test if engines cannot run, or fail it if ``GARY_REQUIRE_ENGINES=1``."""
    _require(missing_for_engines())


def require_c_compiler() -> None:
    """Skip or fail the test if there is no C compiler."""
    _require("" if shutil.which("cc") else "there is no C compiler (Debian: gcc libc6-dev python3-dev)")


def require_other_clocks() -> None:
    """Skip or fail the test if libfaketime is missing."""
    _require("" if fake_time_library() else "libfaketime is not installed (Debian: faketime)")


def require_programs(*names: str) -> None:
    """Skip or fail the test if any of these programs is missing."""
    missing = [name for name in names if shutil.which(name) is None]
    _require(f"not installed: {', '.join(missing)}" if missing else "")


def require_copying() -> None:
    """Skip or fail the test if data cannot be copied in a sandbox."""
    _require("" if os.geteuid() == 0 else "copying data needs root")
    require_programs("rsync", "bwrap", "setfacl", "setcap", "mkfs.ext4")


def require_packages(*names: str) -> None:
    """Skip or fail the test if any of these Debian packages is missing."""
    _require("" if shutil.which("dpkg-query") else "this system is not Debian")
    query = subprocess.run(["dpkg-query", "--status", *names], capture_output=True, text=True, check=False)
    are_installed = query.stdout.count(" ok installed\n") == len(names)
    _require("" if are_installed else f"not all of these are installed: {' '.join(names)}")


def require_compilers() -> None:
    """Skip or fail the test if programs cannot be built with glibc, musl and Go."""
    missing = [name for name in ("gcc", "musl-gcc", "go") if shutil.which(name) is None]
    _require(f"not installed: {', '.join(missing)} (Debian: gcc libc6-dev musl-tools golang-go)" if missing else "")


def docker_compose() -> str:
    """Return the path of the Docker Compose to compare Gary with. Skip or fail the test if it is missing."""
    found = os.environ.get("GARY_TEST_COMPOSE", "")
    _require("" if found else "GARY_TEST_COMPOSE is not set to the path of Docker Compose 2.40")
    return found


def newest_compose() -> str:
    """Like ``docker_compose``, for the version that a new installation of Docker has."""
    found = os.environ.get("GARY_TEST_NEWEST_COMPOSE", "")
    _require("" if found else "GARY_TEST_NEWEST_COMPOSE is not set to the path of Docker Compose 5")
    return found


def backup_tools() -> Path:
    """Return the directory with a current restic and rclone. Skip or fail the test unless backups can be made."""
    _require("" if os.geteuid() == 0 else "backups need root")
    require_programs("restic", "bwrap", "sqlite3", "ssh", "ssh-keygen")
    found = os.environ.get("GARY_TEST_BACKUP_TOOLS", "")
    _require("" if found else "GARY_TEST_BACKUP_TOOLS is not set to a directory with a current restic and rclone")
    return Path(found)


def proxy_tools() -> Path:
    """Return the directory with Traefik and Prometheus. Skip or fail the test if they or Pebble are missing."""
    require_programs("pebble", "pebble-challtestsrv", "nginx")
    found = os.environ.get("GARY_TEST_PROXY_TOOLS", "")
    _require("" if found else "GARY_TEST_PROXY_TOOLS is not set to a directory with traefik and prometheus")
    return Path(found)


def actionlint() -> Path:
    """Return the path of actionlint, with ShellCheck beside it. Skip or fail the test if it is missing."""
    found = os.environ.get("GARY_TEST_ACTIONLINT", "")
    _require("" if found else "GARY_TEST_ACTIONLINT is not set to the path of actionlint")
    return Path(found)


def require_btrfs() -> None:
    """Skip or fail the test unless btrfs images can be mounted and their snapshots sent."""
    _require("" if os.geteuid() == 0 and Path("/dev/loop-control").exists() else "images need root and loop devices")
    require_programs("btrfs", "mkfs.btrfs", "zstd", "bwrap")


def require_fuse() -> None:
    """Skip or fail the test unless it can mount a FUSE file system."""
    _require("" if os.geteuid() == 0 and Path("/dev/fuse").exists() else "a FUSE mount needs root and /dev/fuse")


def require_debian() -> None:
    """Skip or fail the test if a Debian 12 package cannot be built, or a Debian system cannot be created and booted."""
    _require("" if os.geteuid() == 0 else "booting Debian needs root")
    _require("" if platform.freedesktop_os_release().get("VERSION_CODENAME") == "bookworm" else "not on Debian 12")
    missing = [name for name in ("debootstrap", "systemd-nspawn") if shutil.which(name) is None]
    _require(f"not installed: {', '.join(missing)} (Debian: debootstrap systemd-container)" if missing else "")


def postgresql() -> Sequence[str]:
    """Return the paths of PostgreSQL's programs and data files. Skip or fail the test if it is missing."""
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
