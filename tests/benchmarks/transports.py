"""Measures the memory and CPU time of an idle agent on each transport, in a cluster of five on this machine.

    python -m tests.benchmarks.transports

Needs no root.
"""

from __future__ import annotations

import json
import statistics
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

from tests.benchmarks.measuring import cpu_s, resident_mb
from tests.gary.real_agents import RealAgent
from tests.gary.test_grpc_cluster import alive, gary

AGENTS = 5
SETTLE_S = 10.0
REST_S = 30.0


def measure(transport: str) -> str:
    with tempfile.TemporaryDirectory() as directory, ExitStack() as stack:
        homes = (Path(directory, f"node-{number}") for number in range(AGENTS))
        agents = [stack.enter_context(RealAgent(home, "--transport", transport)) for home in homes]
        first, *others = agents
        for agent in others:
            gary(agent, "join", "--token-file", "-", given=json.loads(gary(first, "invite", "--json"))["token"])
        first.until(lambda: alive(first) == AGENTS, "not every node is alive")
        time.sleep(SETTLE_S)
        before_s = sum(cpu_s(agent.pid) for agent in agents)
        time.sleep(REST_S)  # the measurement itself
        share = (sum(cpu_s(agent.pid) for agent in agents) - before_s) / AGENTS / REST_S
        return f"{statistics.mean(resident_mb(agent.pid) for agent in agents):.0f} MB of RSS, {share:.2%} of a core"


if __name__ == "__main__":
    for name in ("nng", "grpc"):
        print(f"{name}: {measure(name)}", flush=True)
