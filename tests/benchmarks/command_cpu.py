"""The benchmarks' case of the cheapest commands: their CPU time beside that of Docker's, and the cost of a log line."""

from __future__ import annotations

import os
import resource
import subprocess
from collections.abc import Iterator, Sequence
from statistics import median

from tests.benchmarks.contestants import COMMAND, Orchestrator
from tests.benchmarks.idle_usage import used_cpu_s
from tests.benchmarks.many_applications import Result
from tests.engines.agents import Agent
from tests.engines.engines import IMAGE
from tests.engines.hosts import Cluster

HOSTS = 3
MANY = 50
RUNS = 9
LINES = 100_000
TIMEOUT_S = 120.0

PS_ONE = "CPU time of ps with 1 application, divided by that of docker ps"
PS_MANY = f"CPU time of ps with {MANY} applications, divided by that of docker ps"
STATUS = "CPU time of status, divided by that of docker inspect"
VOLUMES = "CPU time of volumes, divided by that of docker volume ls"
FLOOR = "CPU time of importing Typer, divided by that of docker ps"
LOG_LINE = "CPU time for a line of logs -f: the agent and the command"
AGENT_LOG_LINE = "CPU time for a line of logs -f: the agent"


def command_cpu(hosts: Cluster, orchestrator: Orchestrator) -> Iterator[Result]:
    """Run the commands on the first host. Their times cover neither the agent nor the engine."""
    host = hosts.hosts[0]
    agent, gary = host.agent, host.agent.release.command
    service = {
        "image": IMAGE,
        "command": ["sh", "-c", f"seq {LINES} | sed s/^/{'0' * 94}/; exec {' '.join(COMMAND)}"],
        "stop_signal": "SIGKILL",
        "volumes": ["data:/data"],
        "deploy": {"placement": {"constraints": [f"node.hostname == {host.name}"]}},
    }
    hosts.deploy(host, {"name": "shop", "services": {"web": service}, "volumes": {"data": {}}})
    yield from _log_line(agent)
    typer = [str(agent.release.python), "-c", "import typer"]
    yield _ratio(FLOOR, agent, typer, ["docker", "ps"])
    yield _ratio(PS_ONE, agent, gary("ps"), ["docker", "ps"])
    yield _ratio(STATUS, agent, gary("status", "shop"), ["docker", "inspect", host.docker("ps", "--quiet").split()[0]])
    yield _ratio(VOLUMES, agent, gary("volumes"), ["docker", "volume", "ls"])
    for number in range(1, MANY):
        orchestrator.deploy(hosts, 1, "host", f"app{number}")
    hosts.eventually(lambda: hosts.count() == MANY, TIMEOUT_S, "all applications run")
    yield _ratio(PS_MANY, agent, gary("ps"), ["docker", "ps"])


def _ratio(work: str, agent: Agent, command: Sequence[str], reference: Sequence[str]) -> Result:
    """The two take turns, so other work slows them equally."""
    return Result(work, "", median(_cpu_s(agent, command) / _cpu_s(agent, reference) for _ in range(RUNS)))


def _cpu_s(agent: Agent, command: Sequence[str]) -> float:
    before_s = _children_s()
    subprocess.run(command, env=_environment(agent), stdout=subprocess.DEVNULL, timeout=TIMEOUT_S, check=True)
    return _children_s() - before_s


def _log_line(agent: Agent) -> Iterator[Result]:
    """Subtract what following one line costs. The first run makes the agent load its code."""
    _, (agent_one_s, command_one_s), (agent_s, command_s) = (_follow(agent, lines) for lines in (LINES, 1, LINES))
    yield Result(AGENT_LOG_LINE, "µs", (agent_s - agent_one_s) / LINES * 1e6)
    yield Result(LOG_LINE, "µs", (agent_s - agent_one_s + command_s - command_one_s) / LINES * 1e6)


def _follow(agent: Agent, lines: int) -> tuple[float, float]:
    """Return the CPU time of the agent and of the command until the last of ``lines`` has arrived."""
    command = agent.release.command("logs", "shop", "--follow", "--tail", str(lines))
    agent_s, command_s = used_cpu_s(agent.pid), _children_s()
    with subprocess.Popen(command, env=_environment(agent), stdout=subprocess.PIPE) as process:
        assert any(line.endswith(b"0%d\n" % LINES) for line in process.stdout)
        process.kill()
    return used_cpu_s(agent.pid) - agent_s, _children_s() - command_s


def _environment(agent: Agent) -> dict[str, str]:
    return {**os.environ, **agent.docker_environment, "GARY_SOCKET": str(agent.socket)}


def _children_s() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime
