"""Prints Gary's overhead beside Docker Swarm's and that of a baseline release, with a target for each figure.

    python -m tests.benchmarks.overhead [--case NAME] [--only Gary] [--repeats 1] [--cores 1] [--json figures.json]

The contestants take turns on the same machine, which must be idle. Needs root and the prerequisites of the engine
tests. A complete run takes about an hour and a half on two cores. An interrupted one prints what it has measured.
"""

from __future__ import annotations

import argparse
import compileall
import json
import os
import statistics
import subprocess
import sys
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from rich.console import Console
from rich.table import Table

from tests.benchmarks import command_cpu, edited_mount, many_applications, many_services
from tests.benchmarks.contestants import PRIVATE, Gary, Orchestrator, Swarm
from tests.benchmarks.idle_usage import ENGINE, TOTAL, idle_usage
from tests.benchmarks.many_applications import MANY, ManyApplications, Result
from tests.benchmarks.measuring import add_cores_option, children_cpu_s
from tests.benchmarks.orchestrators import CONTAINERS, DEPLOY_TIMEOUT_S, HOSTS, TABLE_WIDTH
from tests.benchmarks.typical_host import deploy_typical
from tests.engines.engines import missing_for_engines
from tests.engines.hosts import Cluster, cluster
from tests.engines.namespaces import run
from tests.engines.releases import BASELINE, REPOSITORY, Release, installed, released
from tests.engines.watch import at_least, watching

SWARM, GARY = "Swarm", "Gary"
SETTLE_S = 10.0
REST_S = 30.0
TUNNEL = "wireguard-go"
"""A kernel with WireGuard needs no such process."""
SIMULATION = ("simulate", "--nodes", "3000", "--deployments", "300", "--for", "1m", "--seed", "7", "--faults")
SIMULATION_TIMEOUT_S = 18 * 60.0

Medians = Mapping[str, float]
"""One figure of each contestant."""
Trial = Callable[[Orchestrator], Iterator[Result]]


@dataclass(frozen=True, slots=True)
class Row:
    """One figure. Gary's must be at most ``factor`` times that of ``reference``, or at most ``factor`` without one."""

    title: str
    work: str
    factor: float | None = None
    reference: str = ""

    def verdict(self, medians: Medians) -> str:
        if self.factor is None:
            return ""
        target = f"{self.factor:.2f} times {self.reference}" if self.reference else f"{self.factor:g}"
        if GARY not in medians or (self.reference and self.reference not in medians):
            return target
        reached = medians[GARY] / medians[self.reference] if self.reference else medians[GARY]
        return f"{target}: {'met' if reached <= self.factor else 'missed'} with {reached:.2f}"


def _service_rows(command: str) -> Iterator[Row]:
    for count in (many_services.FEW, many_services.MANY):
        yield Row(f"Agent's CPU time to {command} {count} services, s", many_services.work(command, count))
    yield Row("  for each of the many, over each of the few", many_services.growth(command), 1.2)


FIRST_DEPLOY = Row(f"First deploy of {CONTAINERS} containers, s", "first deploy", 0.9, SWARM)
EMPTY_CPU = Row("Idle CPU of a host with none, %", "empty host: CPU", 0.9, SWARM)
TYPICAL_MEMORY = Row("Anonymous memory of the typical host, MB", "typical host: anonymous", 75)
TYPICAL_CPU = Row("  its CPU, %", "typical host: CPU", 1.0, BASELINE)
SIMULATED = Row("CPU time for a simulated minute of 3,000 hosts with faults, min", "simulated minute", 15)
_MANY = f"{MANY} applications: "
ROWS = (
    FIRST_DEPLOY,
    Row(f"Deploy of the {MANY}th application, s", f"{_MANY}the last deploy", 0.9, SWARM),
    Row(f"Failover with {MANY} applications, s", f"{_MANY}all without data run again", 1 / 3, SWARM),
    Row("The agents' CPU time per container, s", f"{_MANY}the agents' CPU time per replaced container", 0.5, BASELINE),
    *(row for command in many_services.COMMANDS for row in _service_rows(command)),
    Row("CPU time of ps with 1 application, over docker ps", command_cpu.PS_ONE, 4),
    Row(f"  with {command_cpu.MANY} applications", command_cpu.PS_MANY, 4),
    Row("  of status, over docker inspect", command_cpu.STATUS, 4),
    Row("  of volumes, over docker volume ls", command_cpu.VOLUMES, 4),
    Row("  of importing Typer, over docker ps", command_cpu.FLOOR),
    Row("CPU time for each line of logs -f, µs", command_cpu.LOG_LINE, 0.2, BASELINE),
    Row(f"Sent to a host after a one-byte edit in {edited_mount.MEGABYTES} MB, MB", edited_mount.SENT, 1),
    Row("  kept on a host, MB", edited_mount.KEPT, 1),
    TYPICAL_MEMORY,
    TYPICAL_CPU,
    Row(f"Idle CPU of a host with {MANY} applications, %", f"{_MANY}idle, {TOTAL}: CPU", 1.0, SWARM),
    EMPTY_CPU,
    SIMULATED,
)


def first_deploy(hosts: Cluster, orchestrator: Orchestrator) -> Iterator[Result]:
    time.sleep(SETTLE_S)
    with watching(hosts.hosts) as watch:
        begin = orchestrator.deploy(hosts, CONTAINERS, PRIVATE)
        end = watch.wait_until(at_least(CONTAINERS, hosts.hosts), DEPLOY_TIMEOUT_S)
    yield Result(FIRST_DEPLOY.work, "s", None if end is None else end - begin)


def empty_hosts(hosts: Cluster, orchestrator: Orchestrator) -> Iterator[Result]:
    time.sleep(SETTLE_S)
    usage = idle_usage(hosts.hosts, REST_S)
    yield Result(EMPTY_CPU.work, "%", usage[TOTAL, "CPU", "%"])
    yield Result(f"empty host, {ENGINE}: CPU", "%", usage[ENGINE, "CPU", "%"])
    yield Result("empty host: anonymous", "MB", usage[TOTAL, "anonymous", "MB"])


def typical_host(hosts: Cluster, orchestrator: Orchestrator) -> Iterator[Result]:
    """Measure Gary's own processes on the host that has a proxy's socket and is the home of a replicated service."""
    host = deploy_typical(hosts)
    time.sleep(SETTLE_S)
    usage = idle_usage([host], REST_S)
    for row, what, unit in ((TYPICAL_CPU, "CPU", "%"), (TYPICAL_MEMORY, "anonymous", "MB")):
        own = {name: value for (name, measure, _), value in usage.items() if measure == what}
        own = {name: value for name, value in own.items() if name not in (TOTAL, ENGINE, TUNNEL)}
        yield Result(row.work, unit, sum(own.values()))
        yield from (Result(f"typical host, {name}: {what}", unit, value) for name, value in own.items())


def last_deploy(hosts: Cluster, orchestrator: Orchestrator) -> Iterator[Result]:
    return ManyApplications(hosts, orchestrator, REST_S).only_deploys()


def full_hosts(hosts: Cluster, orchestrator: Orchestrator) -> Iterator[Result]:
    return ManyApplications(hosts, orchestrator, REST_S).with_many()


def simulated_minute(release: Release) -> Iterator[Result]:
    before_s = children_cpu_s(os.getpid())
    try:
        subprocess.run(release.command(*SIMULATION), stdout=sys.stderr, timeout=SIMULATION_TIMEOUT_S, check=True)
    except subprocess.TimeoutExpired:
        yield Result(SIMULATED.work, "min", None)
    else:
        yield Result(SIMULATED.work, "min", (children_cpu_s(os.getpid()) - before_s) / 60)


def on_hosts(count: int, measure: Callable[[Cluster, Orchestrator], Iterator[Result]]) -> Trial:
    """Return a trial that gives ``measure`` a new cluster each time."""

    def trial(orchestrator: Orchestrator) -> Iterator[Result]:
        with cluster(count) as hosts:
            orchestrator.prepare(hosts)
            yield from measure(hosts, orchestrator)

    return trial


def without_engines(measure: Callable[[Release], Iterator[Result]]) -> Trial:
    def trial(orchestrator: Orchestrator) -> Iterator[Result]:
        assert isinstance(orchestrator, Gary)
        return measure(orchestrator.release)

    return trial


@dataclass(frozen=True, slots=True)
class Case:
    """A case with no ``repeats`` is part of another one, and runs only on request."""

    trial: Trial
    repeats: int
    contestants: Sequence[str] = (SWARM, BASELINE, GARY)


CASES = {
    "first": Case(on_hosts(HOSTS, first_deploy), 3),
    "hundredth": Case(on_hosts(many_applications.HOSTS, last_deploy), 0),
    "many": Case(on_hosts(many_applications.HOSTS, full_hosts), 3),
    "services": Case(on_hosts(1, many_services.many_services), 3, (BASELINE, GARY)),
    "commands": Case(on_hosts(command_cpu.HOSTS, command_cpu.command_cpu), 1, (BASELINE, GARY)),
    "edit": Case(on_hosts(edited_mount.HOSTS, edited_mount.edited_mount), 1, (BASELINE, GARY)),
    "typical": Case(on_hosts(3, typical_host), 3, (BASELINE, GARY)),
    "empty": Case(on_hosts(HOSTS, empty_hosts), 3),
    "simulation": Case(without_engines(simulated_minute), 1, (GARY,)),
}
CONTESTANTS = (SWARM, BASELINE, GARY)


def contestant(name: str, *, has_same_python: bool) -> Orchestrator:
    if name == SWARM:
        return Swarm()
    if name == BASELINE:
        return Gary(released(BASELINE), BASELINE)
    if has_same_python:
        return Gary(installed(run(["git", "-C", str(REPOSITORY), "rev-parse", "HEAD"]).strip()))
    for package in ("crdt", "gossip", "gary"):  # As in an installation, even if Python may not write bytecode.
        compileall.compile_dir(REPOSITORY / package, quiet=1)
    return Gary()


def table(values: Mapping[str, Mapping[str, Sequence[float]]]) -> Table:
    """Return the median, minimum and maximum of each contestant's ``values``, which are by work."""
    shown = Table(
        "Median (minimum to maximum)", *CONTESTANTS, "Target", caption=f"cores: {len(os.sched_getaffinity(0))}"
    )
    for row in (row for row in ROWS if row.work in values):
        runs = values[row.work]
        medians = {name: statistics.median(each) for name, each in runs.items()}
        ranges = {name: f" ({min(each):.2f} to {max(each):.2f})" * (len(each) > 1) for name, each in runs.items()}
        cells = {name: f"{medians[name]:.2f}{ranges[name]}" for name in runs}
        shown.add_row(row.title, *(cells.get(name, "") for name in CONTESTANTS), row.verdict(medians))
    return shown


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--case", choices=CASES, action="append", help="measure only this case (repeatable)")
    parser.add_argument("--only", choices=CONTESTANTS, action="append", help="only this contestant (repeatable)")
    parser.add_argument("--repeats", type=int, help="runs of each case; default: 3, or 1 if its figures vary little")
    parser.add_argument(
        "--same-python",
        action="store_true",
        help=f"install the last commit for the Python that runs {BASELINE}",
    )
    add_cores_option(parser)
    parser.add_argument("--json", type=Path, help="also write all values to this file")
    return parser.parse_args()


def main() -> int:
    """Run the benchmark and print the results. Return exit code 2 if engines cannot run."""
    chosen, log = arguments(), Console(stderr=True, soft_wrap=True)
    if reason := missing_for_engines():
        log.print(f"cannot measure here: {reason}")
        return 2
    contestants = {name: contestant(name, has_same_python=chosen.same_python) for name in chosen.only or CONTESTANTS}
    os.sched_setaffinity(0, chosen.cores)  # The hosts inherit it.
    cases = [CASES[name] for name in chosen.case] if chosen.case else [case for case in CASES.values() if case.repeats]
    values: defaultdict[str, defaultdict[str, list[float]]] = defaultdict(lambda: defaultdict(list))
    try:
        for case in cases:
            names = [name for name in contestants if name in case.contestants]
            for name in names * (chosen.repeats or case.repeats or 1):
                for result in case.trial(contestants[name]):
                    value = float("inf") if result.value is None else result.value
                    values[result.work][name].append(value)
                    log.print(f"{time.strftime('%H:%M:%S')} {name}: {result.work}: {value:.2f} {result.unit}")
    finally:
        Console(width=TABLE_WIDTH).print(table(values))
        if chosen.json:
            chosen.json.write_text(json.dumps(values, indent=2) + "\n")
    return 0


if __name__ == "__main__":
    sys.exit(main())
