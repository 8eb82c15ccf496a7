"""Tests real agents with a log that is several times larger than an agent's buffer for one reader."""

from __future__ import annotations

import time
from pathlib import Path

import pytest

from gary.cli.connection.client import Client
from gary.protocol import operations as ops
from tests.gary.real_agents import RealAgent

pytestmark = pytest.mark.long

LINES = 9000
PAUSE_S = 3.0
"""Long enough for the sending node to send most of the lines if it ignored backpressure."""
APPLICATION = f"""
name: shop
x-gary: {{resilience: 1}}
services:
  writer:
    x-gary: {{runtime: process}}
    command: sh -c 'seq -f %0999.0f {LINES}; exec sleep 1000'
    deploy:
      placement: {{constraints: [node.hostname == runner]}}
"""


def test_a_reader_on_another_node_can_pause_without_losing_lines(tmp_path: Path) -> None:
    with RealAgent(tmp_path / "runner") as runner, RealAgent(tmp_path / "other") as other:
        try:
            other.client.call(ops.JOIN, token=runner.client.call(ops.INVITE)["token"])
            assert runner.gary("deploy", "-", "--detach", given=APPLICATION).returncode == 0
            runner.until(lambda: f"{LINES}\n" in runner.gary("logs", "shop", "--tail", "1").stdout, "no last line")
            other.until(lambda: bool(other.client.call(ops.HOLDERS, app="shop")["holders"]), "no holder is known")
            operator = Client(other.client.socket_path, runner.directory / "home/.config/gary/operator.key")
            paused = operator.stream(ops.LOGS, app="shop")
            first = next(paused)
            time.sleep(PAUSE_S)
            assert [int(item["line"]) for item in (first, *paused)] == list(range(1, LINES + 1))
        finally:
            runner.lose_host()
