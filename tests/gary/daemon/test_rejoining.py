"""Tests of real agents that restart with a wrong clock or new addresses. Only real certificates have validity dates."""

from __future__ import annotations

import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from gary.protocol import operations as ops
from tests.engines.agents import fake_time_library
from tests.engines.requirement import require_other_clocks
from tests.gary.real_agents import RealAgent

pytestmark = pytest.mark.long


class AgentWithClock(RealAgent):
    """An agent whose wall clock can be changed while it runs."""

    def set_clock(self, ahead_days: int) -> None:
        self.directory.mkdir(exist_ok=True)
        draft = self.directory / "clock.new"
        draft.write_text(f"{ahead_days:+}d\n")
        draft.replace(self.directory / "clock")

    def environment(self) -> dict[str, str]:
        return super().environment() | {
            "LD_PRELOAD": str(fake_time_library()),
            "FAKETIME_TIMESTAMP_FILE": str(self.directory / "clock"),
            "FAKETIME_CACHE_DURATION": "1",
            "FAKETIME_DONT_FAKE_MONOTONIC": "1",
            "FAKETIME_FORCE_MONOTONIC_FIX": "0",
        }


@pytest.fixture
def directory() -> Iterator[Path]:
    """A temporary directory whose path is short enough for Unix sockets."""
    with tempfile.TemporaryDirectory(prefix="g-") as name:
        yield Path(name)


def finding(agent: RealAgent, check: str) -> Any:
    findings: Any = agent.client.call(ops.DOCTOR)["findings"]
    return next(found for found in findings if found["check"] == check)


def join(one: RealAgent, other: RealAgent) -> None:
    other.client.call(ops.JOIN, token=one.client.call(ops.INVITE)["token"])


def sees_its_peer(agent: RealAgent) -> bool:
    return bool(finding(agent, "members")["what"] == "the other node is alive")


def test_agents_join_and_reconnect_whatever_their_clocks_say(directory: Path) -> None:
    require_other_clocks()
    one, two = AgentWithClock(directory / "one"), AgentWithClock(directory / "two")
    one.set_clock(11 * 365)
    two.set_clock(-int(time.time() / 86_400))
    with one, two:
        join(one, two)
        two.until(lambda: sees_its_peer(one) and sees_its_peer(two), "the agent in 1970 did not join")
        assert "behind" in finding(two, "clock")["what"]
    for agent in (one, two):
        agent.set_clock(-30)
    with one, two:
        two.until(lambda: sees_its_peer(one) and sees_its_peer(two), "the agents did not reconnect")


def test_agents_that_all_have_new_addresses_join_again_without_a_token(directory: Path) -> None:
    with RealAgent(directory / "one") as one, RealAgent(directory / "two") as two:
        join(one, two)
    former = one.address
    for agent in (one, two):
        agent.address = f"127.0.0.2:{agent.port}"
    with one, two:
        assert f"last seen at {former}" in finding(two, "members")["what"]
        assert two.gary("join", one.address).returncode == 0
        two.until(lambda: sees_its_peer(one) and sees_its_peer(two), "the agents did not rejoin")
