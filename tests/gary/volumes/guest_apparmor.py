"""Runs in a QEMU guest: load AppArmor's profile for bubblewrap, use each feature that needs the sandbox, and report."""

from __future__ import annotations

import asyncio
import json
import os
import subprocess
import sys
from pathlib import Path

from gary.volumes.errors import DataError
from gary.volumes.replication import disk_image_sizes
from tests.gary.volumes import features
from tests.gary.volumes.hosts import write


def _failure(feature: features.Feature) -> str:
    try:
        asyncio.run(feature(Path("/mnt") / feature.__name__))
    except (AssertionError, DataError) as error:
        return repr(error)
    return ""


def _load_profiles(packages: Path) -> None:
    """Debian 13's parser needs Debian 13's C library. ``unshare``, which a check runs, has a similar profile."""
    libraries = packages / "usr/lib/x86_64-linux-gnu"
    parser = [libraries / "ld-linux-x86-64.so.2", "--library-path", libraries, packages / "usr/sbin/apparmor_parser"]
    options = ["--config-file=/dev/null", "--skip-cache", "--base", packages / "etc/apparmor.d"]
    profiles = [packages / f"usr/share/apparmor/extra-profiles/{name}-userns-restrict" for name in ("bwrap", "unshare")]
    subprocess.run(["mount", "-t", "securityfs", "securityfs", "/sys/kernel/security"], check=True)
    subprocess.run([*parser, *options, "--add", *profiles], check=True)


def _under_bwrap(user: int) -> str:
    """Return the AppArmor label of a program that ``user`` starts in bubblewrap, and whether it has capabilities."""
    script = "cat /proc/self/attr/current; chroot / true 2>/dev/null && echo allowed || echo denied"
    command = ["/usr/bin/bwrap", "--dev-bind", "/", "/", "--cap-add", "CAP_SYS_CHROOT", "sh", "-c", script]
    return " ".join(subprocess.check_output(command, user=user, cwd="/", text=True).split())


def _others() -> list[str]:
    return [_under_bwrap(user) for user in (0, 65534)]


def _check_inside_profile() -> str:
    """Return why the check fails with a script that executes bubblewrap's own path."""
    write(Path("/mnt/programs/bwrap"), '#!/bin/sh\nexec /usr/bin/bwrap "$@"').chmod(0o755)
    os.environ["PATH"] = f"/mnt/programs:{os.environ['PATH']}"
    return _failure(features.check)


if __name__ == "__main__":
    # The images are in the guest's memory.
    disk_image_sizes.LIVE_HEADROOM_BYTES = 64 * 2**20
    subprocess.run(["modprobe", "--all", "loop", "btrfs"], check=True)
    subprocess.run(["mount", "-t", "tmpfs", "tmpfs", "/mnt"], check=True)
    without_profile = _others()
    _load_profiles(Path(sys.argv[1]))
    failures = {feature.__name__: _failure(feature) for feature in features.ALL}
    report = {"failures": failures, "without_profile": without_profile, "with_profile": _others()}
    Path(sys.argv[2]).write_text(json.dumps(report | {"check_inside_profile": _check_inside_profile()}))
