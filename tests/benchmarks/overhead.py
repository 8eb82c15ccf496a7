"""Prints Gary's overhead beside Docker Swarm's and that of Gary 0.16, with a target for each figure.

    python -m tests.benchmarks.overhead [--case NAME] [--only Gary] [--repeats 1] [--json figures.json]

The contestants take turns on the same machine, which must be idle. Needs root and the prerequisites of the engine
tests. A complete run takes about an hour on two cores.
"""

from __future__ import annotations

import argparse
import compileall
import json
import statistics
import sys
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from rich.console import Console
from rich.table import Table

from tests.benchmarks import many_applications, many_services
from tests.benchmarks.contestants import PRIVATE, Gary, Orchestrator, Swarm
from tests.benchmarks.idle_usage import AGENT, ENGINE, TOTAL, idle_usage
from tests.benchmarks.many_applications import MANY, ManyApplications, Result
from tests.benchmarks.orchestrators import CONTAINERS, DEPLOY_TIMEOUT_S, HOSTS, TABLE_WIDTH
from tests.benchmarks.typical_host import deploy_typical
from tests.engines.engines import missing_for_engines
from tests.engines.hosts import Cluster, cluster
from tests.engines.releases import REPOSITORY, released
from tests.engines.watch import at_least, watching

SWARM, BASELINE, GARY = "Swarm", "0.16.0", "Gary"
SETTLE_S = 10.0
REST_S = 30.0
TUNNEL = "wireguard-go"
"""A kernel with WireGuard needs no such process."""

Medians = Mapping[str, float]
"""One figure of each contestant."""


@dataclass(frozen=True, slots=True)
class Row:
    """One figure. Gary's must be at most ``factor`` times that of ``reference``, or at most ``factor`` without one."""

    title: str
    work: str
    factor: float
    reference: str = ""

    def verdict(self, medians: Medians) -> str:
        target = f"{self.factor:.2f} times {self.reference}" if self.reference else f"{self.factor:g}"
        if GARY not in medians or (self.reference and self.reference not in medians):
            return target
        reached = medians[GARY] / medians[self.reference] if self.reference else medians[GARY]
        return f"{target}: {'met' if reached <= self.factor else 'missed'} with {reached:.2f}"


FIRST_DEPLOY = Row(f"First deploy of {CONTAINERS} containers, s", "first deploy", 0.9, SWARM)
EMPTY_CPU = Row("Idle CPU of a host with none, %", "empty host: CPU", 0.9, SWARM)
TYPICAL_CPU = Row("CPU of Gary's processes on the typical host, %", "typical host: CPU", 0.5, BASELINE)
TYPICAL_MEMORY = Row("Their anonymous memory, MB", "typical host: anonymous", 75)
_MANY = f"{MANY} applications: "
ROWS = (
    FIRST_DEPLOY,
    Row(f"Deploy of the {MANY}th small application, s", f"{_MANY}the last deploy", 1.2, SWARM),
    Row(f"Failover with {MANY} applications, s", f"{_MANY}all without data run again", 1 / 3, SWARM),
    Row("The agents' CPU time per container, s", f"{_MANY}the agents' CPU time per replaced container", 0.5, BASELINE),
    Row(f"Idle CPU of a host with {MANY} applications, %", f"{_MANY}idle, {TOTAL}: CPU", 1.0, SWARM),
    EMPTY_CPU,
    TYPICAL_CPU,
    TYPICAL_MEMORY,
    *(
        Row(f"Agent's CPU time to {command} each of 100 services, over each of 10", many_services.growth(command), 1.2)
        for command in many_services.COMMANDS
    ),
)


def empty_hosts(hosts: Cluster, orchestrator: Orchestrator) -> Iterator[Result]:
    """Measure a new cluster at rest, and then its first deploy."""
    time.sleep(SETTLE_S)
    usage = idle_usage(hosts.hosts, REST_S)
    yield Result(EMPTY_CPU.work, "%", usage[TOTAL, "CPU", "%"])
    yield Result(f"empty host, {ENGINE}: CPU", "%", usage[ENGINE, "CPU", "%"])
    yield Result("empty host: anonymous", "MB", usage[TOTAL, "anonymous", "MB"])
    with watching(hosts.hosts) as watch:
        begin = orchestrator.deploy(hosts, CONTAINERS, PRIVATE)
        end = watch.wait_until(at_least(CONTAINERS, hosts.hosts), DEPLOY_TIMEOUT_S)
    yield Result(FIRST_DEPLOY.work, "s", None if end is None else end - begin)


def typical_host(hosts: Cluster, orchestrator: Orchestrator) -> Iterator[Result]:
    """Measure Gary's own processes on the host that has a proxy's socket and is the home of a replicated service."""
    host = deploy_typical(hosts)
    time.sleep(SETTLE_S)
    usage = idle_usage([host], REST_S)
    for row, what, unit in ((TYPICAL_CPU, "CPU", "%"), (TYPICAL_MEMORY, "anonymous", "MB")):
        others = sum(usage.get((program, what, unit), 0.0) for program in (ENGINE, TUNNEL))
        yield Result(row.work, unit, usage[TOTAL, what, unit] - others)
        yield Result(f"typical host, {AGENT}: {what}", unit, usage[AGENT, what, unit])


def full_hosts(hosts: Cluster, orchestrator: Orchestrator) -> Iterator[Result]:
    return ManyApplications(hosts, orchestrator, REST_S).with_many()


@dataclass(frozen=True, slots=True)
class Case:
    """A trial, which gets a new cluster each time."""

    trial: Callable[[Cluster, Orchestrator], Iterator[Result]]
    hosts: int
    repeats: int
    contestants: Sequence[str] = (SWARM, BASELINE, GARY)


CASES = {
    "empty": Case(empty_hosts, HOSTS, 5),
    "typical": Case(typical_host, 3, 5, (BASELINE, GARY)),
    "many": Case(full_hosts, many_applications.HOSTS, 3),
    "services": Case(many_services.many_services, 1, 3, (BASELINE, GARY)),
}
CONTESTANTS: dict[str, Callable[[], Orchestrator]] = {
    SWARM: Swarm,
    BASELINE: lambda: Gary(released(BASELINE), BASELINE),
    GARY: Gary,
}


def table(values: Mapping[str, Mapping[str, Sequence[float]]]) -> Table:
    """Return the median, minimum and maximum of each contestant's ``values``, which are by work."""
    shown = Table("Median (minimum to maximum)", *CONTESTANTS, "Target")
    for row in (row for row in ROWS if row.work in values):
        runs = values[row.work]
        medians = {name: statistics.median(each) for name, each in runs.items()}
        cells = {name: f"{medians[name]:.2f} ({min(each):.2f} to {max(each):.2f})" for name, each in runs.items()}
        shown.add_row(row.title, *(cells.get(name, "") for name in CONTESTANTS), row.verdict(medians))
    return shown


def main() -> int:
    """Run the benchmark and print the results. Return exit code 2 if engines cannot run."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--case", choices=CASES, action="append", help="measure only this case (repeatable)")
    parser.add_argument("--only", choices=CONTESTANTS, action="append", help="only this contestant (repeatable)")
    parser.add_argument("--repeats", type=int, help="runs of each case; default: 5, and 3 with 100 applications")
    parser.add_argument("--json", type=Path, help="also write all values to this file")
    chosen, log = parser.parse_args(), Console(stderr=True, soft_wrap=True)
    if reason := missing_for_engines():
        log.print(f"cannot measure here: {reason}")
        return 2
    for package in ("crdt", "gossip", "gary"):  # As in an installation, even if Python may not write bytecode.
        compileall.compile_dir(REPOSITORY / package, quiet=1)
    contestants = {name: CONTESTANTS[name]() for name in chosen.only or CONTESTANTS}
    values: defaultdict[str, defaultdict[str, list[float]]] = defaultdict(lambda: defaultdict(list))
    for case in (CASES[name] for name in chosen.case or CASES):
        for name in [name for name in contestants if name in case.contestants] * (chosen.repeats or case.repeats):
            with cluster(case.hosts) as hosts:
                contestants[name].prepare(hosts)
                for result in case.trial(hosts, contestants[name]):
                    value = float("inf") if result.value is None else result.value
                    values[result.work][name].append(value)
                    log.print(f"{time.strftime('%H:%M:%S')} {name}: {result.work}: {value:.2f} {result.unit}")
    Console(width=TABLE_WIDTH).print(table(values))
    if chosen.json:
        chosen.json.write_text(json.dumps(values, indent=2) + "\n")
    return 0


if __name__ == "__main__":
    sys.exit(main())
