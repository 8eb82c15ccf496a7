"""Tests a real cluster on a third-party transport: the gRPC example in ``docs/extending/grpc``."""

from __future__ import annotations

import json
from collections.abc import Iterable
from contextlib import ExitStack
from pathlib import Path

import pytest

from gary.protocol import operations as ops
from tests.gary.real_agents import RealAgent

pytestmark = pytest.mark.long

REPLICAS = 6
APPLICATION = f"""
name: shop
services:
  web:
    x-gary: {{runtime: process}}
    command: sleep 1000
    stop_grace_period: 0s
    deploy: {{replicas: {REPLICAS}}}
    healthcheck: {{test: "true", interval: 100ms, start_interval: 100ms}}
"""


def test_five_agents_deploy_lose_a_node_and_heal(tmp_path: Path) -> None:
    with ExitStack() as stack:
        agents = [
            stack.enter_context(RealAgent(tmp_path / f"node-{number}", "--transport", "grpc")) for number in range(5)
        ]
        first = agents[0]
        for agent in agents[1:]:
            gary(agent, "join", "--token-file", "-", given=json.loads(gary(first, "invite", "--json"))["token"])
        first.until(lambda: alive(first) == len(agents), "not every node is alive")
        for agent in agents:
            assert agent.listening() == {f"::ffff:{agent.address}"}, "gRPC needs only one port, unlike nng"

        gary(first, "deploy", "-", "--detach", given=APPLICATION)
        first.until(lambda: len(healthy_slots(first)) == REPLICAS, "not every slot is healthy")
        lost = next(agent for agent in agents[1:] if agent.directory.name in healthy_slots(first).values())
        lost.lose_host()
        first.until(
            lambda: len(healthy_slots(first)) == REPLICAS and lost.directory.name not in healthy_slots(first).values(),
            "not every slot has failed over",
        )
        others = [agent for agent in agents if agent is not lost]
        first.until(lambda: alive(first) == len(others), "the number of live nodes is wrong")
        first.until(
            lambda: containers_count(others) == REPLICAS, "the number of containers differs from the number of slots"
        )
        gary(first, "remove", "shop")
        first.until(lambda: containers_count(others) == 0, "containers were left")


def alive(agent: RealAgent) -> int:
    """Return the number of nodes that ``agent`` considers alive."""
    return sum(node["status"] == "alive" for node in agent.client.call(ops.NODES)["nodes"])


def containers_count(agents: Iterable[RealAgent]) -> int:
    return sum(agent.containers_count() for agent in agents)


def healthy_slots(agent: RealAgent) -> dict[str, str]:
    """Return the node name for each slot that ``agent`` reports as healthy."""
    slots = agent.client.call(ops.STATUS, app="shop")["slots"]
    return {slot["slot"]: slot["node_name"] for slot in slots if slot["state"] == "healthy"}


def gary(agent: RealAgent, *words: str, given: str | None = None) -> str:
    done = agent.gary(*words, given=given)
    assert done.returncode == 0, done.stderr
    return done.stdout
