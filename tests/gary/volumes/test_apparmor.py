"""The sandbox under the AppArmor profile that Ubuntu enforces for bubblewrap, on Debian 13's kernel in QEMU."""

from __future__ import annotations

import json
import sys
from pathlib import Path

import pytest

from tests.engines.debian_packages import suite
from tests.engines.releases import REPOSITORY, once
from tests.engines.requirement import require_copying, require_packages
from tests.gary.network.guest import DEBIAN_13, EMULATED, PACKAGES, SHARED, run_in_guest
from tests.gary.volumes import guest_apparmor

TIMEOUT_S = 1800.0
pytestmark = [*EMULATED, pytest.mark.timeout(TIMEOUT_S)]


def unpack_apparmor(directory: Path) -> None:
    with suite(DEBIAN_13) as debian:
        debian.unpack(directory, "apparmor", "apparmor-profiles", "libc6")


def test_data_is_copied_while_apparmor_denies_capabilities_to_other_users_of_bubblewrap(tmp_path: Path) -> None:
    require_copying()
    require_packages(*PACKAGES, "btrfs-progs", "zstd", "restic")
    packages = REPOSITORY / "build" / f"apparmor-{DEBIAN_13}"
    once(packages, lambda: unpack_apparmor(packages))
    command = [sys.executable, "-m", guest_apparmor.__name__, str(packages), f"{SHARED}/report.json"]

    outcome = run_in_guest(DEBIAN_13, command, {}, tmp_path, TIMEOUT_S)

    assert outcome.exit_code == 0, outcome.console
    report = json.loads((tmp_path / "report.json").read_text())
    assert report["without_profile"] == ["unconfined allowed"] * 2
    assert report["with_profile"] == ["bwrap//&unpriv_bwrap (enforce) denied"] * 2
    assert report["failures"] == dict.fromkeys(("check", "move", "replicate", "back_up"), "")
    assert "cannot use root's capabilities in bubblewrap: chown" in report["check_inside_profile"]
