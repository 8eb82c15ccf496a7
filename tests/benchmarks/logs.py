"""Measures the speed of ``gary logs`` on the container's node, on another member, and on a non-member.

    python -m tests.benchmarks.logs [--lines 100000]

Three agents run on this machine, over loopback. A plain process writes lines of 100 bytes, and its runtime keeps 10 MB
of them. The time covers the complete command, and the CPU time covers all agents.
"""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
import time

from rich.console import Console
from rich.table import Table

from gary.cli.demo.cluster import DemoAgent, DemoCluster
from gary.cli.demo.engines import ProcessEngine
from gary.protocol import operations as ops
from tests.benchmarks.measuring import cpu_s, wait_until

TIMEOUT_S = 60.0
APPLICATION = """
name: shop
x-gary: {{resilience: 2}}
services:
  writer:
    x-gary: {{runtime: process}}
    command: sh -c 'seq -f %099.0f {lines}; exec sleep 1000'
    deploy:
      placement: {{constraints: [node.hostname == node-1]}}
"""


def gary(agent: DemoAgent, *words: str, given: str = "") -> str:
    command = [sys.executable, "-m", "gary", "--socket", str(agent.client.socket_path), *words]
    environment = {**os.environ, "GARY_OPERATOR_KEY": str(agent.key_file)}
    return subprocess.run(command, input=given, env=environment, text=True, check=True, stdout=subprocess.PIPE).stdout


def holds(agent: DemoAgent) -> bool:
    return agent.client.call(ops.HOLDERS, app="shop")["here"] is True


def measure(cluster: DemoCluster, lines: int) -> Table:
    cluster.wait_until_up()
    runner, *others = cluster.agents
    token = runner.client.call(ops.INVITE, uses=len(others))["token"]
    for agent in others:
        agent.client.call(ops.JOIN, token=token)
    gary(runner, "deploy", "-", given=APPLICATION.format(lines=lines))
    wait_until(lambda: any(map(holds, others)), TIMEOUT_S, "there is a second member")
    outsider, member = sorted(others, key=holds)
    table = Table("run on", "lines", "seconds", "relative speed", "CPU seconds")
    taken = []
    for name, agent in (("the container's node", runner), ("another member", member), ("a non-member", outsider)):
        began, before_s = time.perf_counter(), sum(cpu_s(each.process.pid) for each in cluster.agents)
        read = gary(agent, "logs", "shop").count("\n")
        taken.append(time.perf_counter() - began)
        used_s = sum(cpu_s(each.process.pid) for each in cluster.agents) - before_s
        table.add_row(name, str(read), f"{taken[-1]:.2f}", f"{taken[0] / taken[-1]:.2f}", f"{used_s:.2f}")
    return table


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--lines", type=int, default=100_000)
    options = parser.parse_args()
    cluster = DemoCluster(ProcessEngine(), 3)
    try:
        Console().print(measure(cluster, options.lines))
    finally:
        cluster.close()


if __name__ == "__main__":
    main()
