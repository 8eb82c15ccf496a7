"""Shows whether anything on a host keeps growing over many deploys.

    python -m tests.benchmarks.growth [--deploys 1000]

Needs root and the prerequisites of the engine tests. Each round has five deploys at once. Four replace the container of
a long-lived application. The fifth creates an application with a new name, network and published port, and removes it.
"""

from __future__ import annotations

import argparse
import os
import sys
import time
from functools import partial
from pathlib import Path
from typing import Any

from gary.daemon.daemon import TRIM_INTERVAL_S
from tests.benchmarks.contestants import COMMAND
from tests.benchmarks.idle_usage import AGENT, ENGINE, TOTAL, sum_by_program
from tests.benchmarks.measuring import resident_mb
from tests.engines.engines import IMAGE, missing_for_engines
from tests.engines.hosts import Cluster, Host, cluster, in_parallel

HOSTS = 2
SAMPLES = 20
PER_ROUND = 5
FIREWALL = "iptables-save; nft list ruleset; ip -all netns exec nft list ruleset"


def application(name: str, number: int, **more: object) -> dict[str, Any]:
    service = {"image": IMAGE, "command": COMMAND, "stop_signal": "SIGKILL", "environment": {"NUMBER": str(number)}}
    return {"name": name, "services": {"web": service | more}}


def deploy(hosts: Cluster, number: int) -> None:
    first = hosts.hosts[0]
    if number % PER_ROUND:
        hosts.deploy(first, application(f"shop{number % PER_ROUND}", number))
    else:
        hosts.deploy(first, application(f"preview{number}", number, ports=[f"{10_000 + number}:80"]))
        first.agent.gary("remove", f"preview{number}")


def open_files(pid: int) -> int:
    """Count the descriptors of a process, without those of the agent's pinned code."""
    return sum(not os.path.realpath(path).endswith((".py", ".so")) for path in Path(f"/proc/{pid}/fd").iterdir())


def usage(host: Host) -> dict[str, float]:
    memory = sum_by_program([host], resident_mb)
    descriptors = sum_by_program([host], open_files)
    state = host.machine.run(["du", "--summarize", "--bytes", str(host.agent.directory)])
    return {
        "agent, MB": memory[AGENT],
        "with helpers, MB": memory[TOTAL] - memory[ENGINE],
        "descriptors": descriptors[TOTAL] - descriptors[ENGINE],
        "state, MB": int(state.split()[0]) / 1e6,
        "firewall lines": len(host.machine.run(["sh", "-ec", FIREWALL]).splitlines()),
        "links": len(host.machine.run(["ip", "-brief", "link"]).splitlines()),
    }


def main() -> int:
    """Print each measure on each host, at even intervals. Return exit code 2 if engines cannot run."""
    parser = argparse.ArgumentParser(description="Show whether anything on a host keeps growing over many deploys.")
    parser.add_argument("--deploys", type=int, default=1000)
    deploys = parser.parse_args().deploys
    if reason := missing_for_engines():
        print(f"cannot measure here: {reason}", file=sys.stderr)
        return 2
    with cluster(HOSTS) as hosts:
        hosts.start_agents(HOSTS)
        for number in range(PER_ROUND, deploys + 1, PER_ROUND):
            in_parallel(partial(deploy, hosts), range(number - PER_ROUND + 1, number + 1))
            if number % max(1, deploys // SAMPLES) < PER_ROUND:
                time.sleep(TRIM_INTERVAL_S + 1)  # Measure the hosts at rest.
                for host in hosts.hosts:
                    figures = "; ".join(f"{name}: {round(value, 2):g}" for name, value in usage(host).items())
                    print(f"{number:5} {host.name}  {figures}", flush=True)
    return 0


if __name__ == "__main__":
    sys.exit(main())
