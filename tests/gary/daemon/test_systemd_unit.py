"""Runs the stop command of the systemd unit with a stand-in for ``systemctl``, and never with the real one."""

from __future__ import annotations

import shlex
import signal
import subprocess
from pathlib import Path

import pytest

from gary.config import AgentConfig

UNIT = Path(__file__).parents[3] / "docs" / "operating" / "gary.service"
SETTINGS = dict(line.split("=", 1) for line in UNIT.read_text().splitlines() if "=" in line and line[0] != "#")


@pytest.mark.parametrize(("system", "expected"), [("stopping", signal.SIGUSR1), ("degraded", signal.SIGTERM)])
def test_the_agent_is_told_to_hand_over_only_while_the_system_is_stopping(
    system: str, expected: signal.Signals, tmp_path: Path
) -> None:
    (tmp_path / "systemctl").write_text(f"#!/bin/sh\necho {system}\nexit 1\n")
    (tmp_path / "systemctl").chmod(0o755)
    command = shlex.split(SETTINGS["ExecStop"].removeprefix("-").replace("$$", "$"))
    with subprocess.Popen(["sleep", "60"]) as agent:
        subprocess.run(command, env={"PATH": str(tmp_path), "MAINPID": str(agent.pid)}, check=False)
        agent.terminate()
    assert agent.returncode == -expected


def test_systemd_waits_longer_than_the_handover_may_take(tmp_path: Path) -> None:
    assert int(SETTINGS["TimeoutStopSec"]) > AgentConfig(tmp_path).shutdown_timeout_s
