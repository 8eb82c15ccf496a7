"""Runs the stop command of the systemd unit with a stand-in for ``systemctl``, and never with the real one."""

from __future__ import annotations

import shlex
import signal
import subprocess
from pathlib import Path

import pytest

from gary.config import AgentConfig

UNIT = Path(__file__).parents[3] / "docs" / "operating" / "gary.service"
LINES = UNIT.read_text().replace("\\\n", " ").splitlines()
SETTINGS = dict(line.split("=", 1) for line in LINES if "=" in line and line[0] != "#")


@pytest.mark.parametrize(
    ("system", "job", "expected"),
    [
        ("stopping", "stop", signal.SIGUSR1),
        ("degraded", "stop", signal.SIGUSR2),
        ("degraded", "restart", signal.SIGTERM),
    ],
)
def test_the_agent_is_told_whether_the_host_stops_or_it_stays_down_or_it_restarts(
    system: str, job: str, expected: signal.Signals, tmp_path: Path
) -> None:
    answer = f'[ "$1" = list-jobs ] && echo 7 gary.service {job} running || echo {system}'
    (tmp_path / "systemctl").write_text(f"#!/bin/sh\n{answer}\nexit 1\n")
    (tmp_path / "systemctl").chmod(0o755)
    command = shlex.split(SETTINGS["ExecStop"].removeprefix("-").replace("$$", "$"))
    with subprocess.Popen(["sleep", "60"]) as agent:
        subprocess.run(command, env={"PATH": str(tmp_path), "MAINPID": str(agent.pid)}, check=False)
        agent.terminate()
    assert agent.returncode == -expected


def test_systemd_waits_longer_than_the_handover_may_take(tmp_path: Path) -> None:
    assert int(SETTINGS["TimeoutStopSec"]) > AgentConfig(tmp_path).shutdown_timeout_s
