"""The benchmarks' case of one large application: what its restart and its removal cost the agent of a single host."""

from __future__ import annotations

import time
from collections.abc import Iterator

from tests.benchmarks.contestants import COMMAND, Orchestrator
from tests.benchmarks.idle_usage import used_cpu_s
from tests.benchmarks.many_applications import Result
from tests.engines.engines import IMAGE
from tests.engines.hosts import Cluster

FEW, MANY = 10, 100
COMMANDS = ("restart", "remove")
SETTLE_S = 5.0
TIMEOUT_S = 300.0


def work(command: str, services: int) -> str:
    return f"{services} services: the agent's CPU time to {command} them"


def growth(command: str) -> str:
    return f"CPU time to {command} a service: among {MANY}, divided by among {FEW}"


def many_services(hosts: Cluster, orchestrator: Orchestrator) -> Iterator[Result]:
    """Run each of ``COMMANDS`` for an application of each size. The time includes the programs that the agent runs."""
    agent, each_s = hosts.hosts[0].agent, {}
    service = {"image": IMAGE, "command": list(COMMAND), "stop_signal": "SIGKILL"}
    for count in (1, FEW, MANY):  # The first commands make the agent load their code.
        file = {"name": f"app{count}", "services": {f"s{number}": service for number in range(count)}}
        agent.gary("deploy", str(hosts.write(file)), timeout_s=TIMEOUT_S)
        for command in COMMANDS:
            time.sleep(SETTLE_S)
            before_s = used_cpu_s(agent.pid)
            agent.gary(command, f"app{count}", timeout_s=TIMEOUT_S)
            used_s = used_cpu_s(agent.pid) - before_s
            each_s[command, count] = used_s / count
            yield Result(work(command, count), "s", used_s)
    for command in COMMANDS:
        yield Result(growth(command), "", each_s[command, MANY] / each_s[command, FEW])
