"""Runs the Linux network driver's contract tests on Debian 13's kernel, with the kernel's WireGuard, and the
fence and client addresses on Debian 12's.

The other tests use the kernel of their machine, and ``wireguard-go`` where that has no WireGuard.
"""

from __future__ import annotations

import json
import sys
from pathlib import Path
from xml.etree import ElementTree

import pytest

from tests.engines.requirement import require_engines, require_packages
from tests.gary.network import lease_timing, test_client_addresses, test_contract
from tests.gary.network.guest import DEBIAN_12, DEBIAN_13, PACKAGES, SHARED, run_in_guest

pytestmark = [pytest.mark.engine, pytest.mark.soak]

TIMEOUT_S = 3600.0


def test_the_contract_holds_with_the_wireguard_of_debians_kernel(tmp_path: Path) -> None:
    require_engines()
    require_packages(*PACKAGES)
    tests = f"{test_contract.__file__}::{test_contract.TestLinux.__name__}"
    command = [sys.executable, "-m", "pytest", "--verbose", "--color=no", f"--junit-xml={SHARED}/report.xml", tests]

    outcome = run_in_guest(DEBIAN_13, command, {"GARY_REQUIRE_ENGINES": "1"}, tmp_path, TIMEOUT_S)

    assert outcome.exit_code == 0, outcome.console
    cases = ElementTree.parse(tmp_path / "report.xml").iter("testcase")
    passed = {case.attrib["name"].partition("[")[0] for case in cases if case.find("skipped") is None}
    assert passed == {name for name in dir(test_contract.TestLinux) if name.startswith("test_")}, outcome.console
    assert "wireguard" in outcome.modules
    assert "tun" not in outcome.modules, "wireguard-go, which needs this module, must not have run"


def test_renewals_keep_a_connection_open_on_linux_6_1_and_the_fence_closes_on_time(tmp_path: Path) -> None:
    require_engines()
    require_packages(*PACKAGES)
    command = [sys.executable, "-m", lease_timing.__name__, f"{SHARED}/times.json"]

    outcome = run_in_guest(DEBIAN_12, command, {}, tmp_path, TIMEOUT_S)

    assert outcome.exit_code == 0, outcome.console
    assert outcome.release.startswith("6.1.")
    times = json.loads((tmp_path / "times.json").read_text())
    assert times["longest_gap"] <= 10, times
    assert times["last_fenced_s"] < times["latest_end_s"] + 0.02, times
    assert times["last_control_s"] > times["latest_end_s"] + 1, times


def test_a_server_sees_the_clients_address_on_linux_6_1(tmp_path: Path) -> None:
    require_engines()
    require_packages(*PACKAGES)
    command = [sys.executable, "-m", "pytest", "--color=no", test_client_addresses.__file__, "-k", "on_every_path"]

    outcome = run_in_guest(DEBIAN_12, command, {"GARY_REQUIRE_ENGINES": "1"}, tmp_path, TIMEOUT_S)

    assert outcome.exit_code == 0, outcome.console
    assert outcome.release.startswith("6.1.")
