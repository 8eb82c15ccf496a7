"""Compares Gary with Docker Swarm and the raw Docker API, on the same engines in one run.

    python -m tests.benchmarks.orchestrators [--case small] [--repeats 3] [--only gary] [--json figures.json]

The small case has one application with 20 containers on five hosts. See ``many_applications`` for the large case,
and ``overhead`` for the comparison with Swarm at that size. The large case's disk images need more than 60 GB in
``TMPDIR``, which can be a file system in a sparse file.

Needs root and the prerequisites of the engine tests. Timing starts when the request is sent to the local API, or when
the host is lost, and stops when the engines report the containers as running. All contestants use the same image on
warm engines, and each creates its own kind of network as part of the deploy.
"""

from __future__ import annotations

import argparse
import compileall
import json
import os
import statistics
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import asdict, dataclass
from pathlib import Path

from rich.console import Console
from rich.table import Table

from tests.benchmarks import many_applications
from tests.benchmarks.contestants import PRIVATE, Contestant, Gary, RawApi, Swarm
from tests.benchmarks.idle_usage import AGENT, TOTAL, idle_usage
from tests.benchmarks.many_applications import ManyApplications
from tests.benchmarks.measuring import add_cores_option
from tests.engines.engines import missing_for_engines
from tests.engines.hosts import Cluster, Host, cluster, in_parallel, power_off
from tests.engines.releases import REPOSITORY
from tests.engines.watch import at_least, watching

HOSTS = 5
CONTAINERS = 20
CONTESTANTS: dict[str, Callable[[], Contestant]] = {"raw": RawApi, "swarm": Swarm, "gary": Gary}
DEPLOY_TIMEOUT_S = 60.0
ATTEMPTS_MAX = 3
TABLE_WIDTH = 140


@dataclass(frozen=True, slots=True)
class Loss:
    """A failure scenario. ``chosen`` picks the hosts, ``lose`` makes them fail, and ``target`` is Gary's time goal."""

    work: str
    chosen: Callable[[Cluster, Contestant], Sequence[Host]]
    lose: Callable[[Sequence[Host]], None]
    target: str


@dataclass(frozen=True, slots=True)
class Figures:
    """One contestant's results for one measurement. A value of None means a timeout."""

    work: str
    contestant: str
    unit: str
    values: tuple[float | None, ...]

    @property
    def text(self) -> str:
        """The minimum, median and maximum, or "never" if every run timed out."""
        reached = sorted(value for value in self.values if value is not None)
        if not reached:
            return "never"
        shown = f"{reached[0]:.2f} / {statistics.median(reached):.2f} / {reached[-1]:.2f} {self.unit}"
        missed = len(self.values) - len(reached)
        return f"{shown}, {missed} x never" if missed else shown


def cut(hosts: Sequence[Host]) -> None:
    for host in hosts:
        host.cut()


def _ordinary(hosts: Cluster, contestant: Contestant) -> Sequence[Host]:
    return hosts.hosts[-1:]


def _special(hosts: Cluster, contestant: Contestant) -> Sequence[Host]:
    return [contestant.special(hosts)]


def _most(hosts: Cluster, contestant: Contestant) -> Sequence[Host]:
    """Return three of the five hosts, including the special host and a majority of Swarm's managers."""
    return hosts.hosts[:3]


def _all_but_one(hosts: Cluster, contestant: Contestant) -> Sequence[Host]:
    return hosts.hosts[:-1]


DEPLOY = f"{CONTAINERS} containers over {HOSTS} engines running"
NEXT_DEPLOY = "a second such application"
LOSSES = (
    Loss("a host cut off, its share running elsewhere", _ordinary, cut, "Swarm / 4"),
    Loss("the special host (leader or deploying node) cut off", _special, cut, "6 s"),
    Loss("3 of 5 hosts killed at once", _most, power_off, "10 s"),
    Loss("all but one killed at once", _all_but_one, power_off, "15 s"),
)
TARGETS = {
    DEPLOY: "below Swarm; 1.25 x raw",
    **{loss.work: loss.target for loss in LOSSES},
    f"idle, {AGENT}: RSS": "50 MB",
    f"idle, {TOTAL}: CPU": "below Swarm",
}


class Benchmark:
    """Runs measurements on one cluster. Each starts and ends with freshly reset hosts."""

    def __init__(self, hosts: Cluster, network: str, failover_timeout_s: float, console: Console) -> None:
        self._hosts = hosts
        self._network = network
        self._failover_timeout_s = failover_timeout_s
        self.console = console

    def deploy(self, contestant: Contestant) -> Iterator[tuple[str, float | None]]:
        """Yield the seconds until all containers run, for a new cluster's first application and for its second."""
        with Trial(self._hosts, contestant), watching(self._hosts.hosts) as watch:
            for number, work in enumerate((DEPLOY, NEXT_DEPLOY), start=1):
                self._settle()
                begin = contestant.deploy(self._hosts, CONTAINERS, self._network, f"benchmark{number}")
                end = watch.wait_until(at_least(number * CONTAINERS, self._hosts.hosts), DEPLOY_TIMEOUT_S)
                yield work, None if end is None else end - begin

    def loss(self, contestant: Contestant, loss: Loss) -> float | None:
        """Return the seconds until all containers run on the remaining hosts.

        A trial is repeated if they already do, because the contestant has placed none on the hosts that would be lost.
        """
        for _ in range(ATTEMPTS_MAX):
            with Trial(self._hosts, contestant), watching(self._hosts.hosts) as watch:
                contestant.deploy(self._hosts, CONTAINERS, self._network)
                if watch.wait_until(at_least(CONTAINERS, self._hosts.hosts), DEPLOY_TIMEOUT_S) is None:
                    return None
                self._settle()
                lost = loss.chosen(self._hosts, contestant)
                left = [host for host in self._hosts.hosts if host not in lost]
                if watch.wait_until(at_least(CONTAINERS, left), 0) is None:
                    begin = time.monotonic()
                    loss.lose(lost)
                    end = watch.wait_until(at_least(CONTAINERS, left), self._failover_timeout_s)
                    return None if end is None else end - begin
                self.console.print(f"{contestant.name}: {loss.work}: nothing to replace; repeating the trial")
        raise RuntimeError(f"{contestant.name} had no container to replace in {ATTEMPTS_MAX} trials: {loss.work}")

    def rest(self, contestant: Contestant, duration_s: float) -> dict[tuple[str, str, str], float]:
        """Return the ``idle_usage`` of the hosts while they run the containers.

        The engines are restarted first, because a ``dockerd`` that has been in a swarm keeps 15 MB more.
        """
        in_parallel(lambda host: host.engine.stop(), self._hosts.hosts)
        in_parallel(lambda host: host.engine.start(), self._hosts.hosts)
        with Trial(self._hosts, contestant), watching(self._hosts.hosts) as watch:
            contestant.deploy(self._hosts, CONTAINERS, self._network)
            if watch.wait_until(at_least(CONTAINERS, self._hosts.hosts), DEPLOY_TIMEOUT_S) is None:
                raise RuntimeError(f"{contestant.name} did not get {CONTAINERS} containers to run")
            self._settle()
            return idle_usage(self._hosts.hosts, duration_s)

    def _settle(self) -> None:
        """Wait for the activity after a join or a deploy to end, so that it does not affect the next measurement."""
        time.sleep(3)


class Trial:
    """A context manager that prepares the contestant for one measurement, and resets the hosts afterwards."""

    def __init__(self, hosts: Cluster, contestant: Contestant) -> None:
        self._hosts = hosts
        self._contestant = contestant

    def __enter__(self) -> None:
        self._contestant.prepare(self._hosts)

    def __exit__(self, *exception: object) -> None:
        self._hosts.reset()
        self._contestant.clear(self._hosts)
        self._hosts.reset()


def measure(benchmark: Benchmark, contestants: Sequence[Contestant], repeats: int, rest_s: float) -> list[Figures]:
    """Measure all contestants in interleaved rounds, so that a temporary slowdown of the machine affects them all."""
    values: dict[tuple[str, str, str], list[float | None]] = {}

    def note(work: str, contestant: Contestant, value: float | None, unit: str = "s") -> None:
        values.setdefault((work, contestant.name, unit), []).append(value)
        log(benchmark.console, contestant, work, value, unit)

    for _ in range(repeats):
        for contestant in contestants:
            for work, value in benchmark.deploy(contestant):
                note(work, contestant, value)
    for loss in LOSSES:
        for contestant in (each for each in contestants if each.survives):
            for _ in range(repeats):
                value = benchmark.loss(contestant, loss)
                note(loss.work, contestant, value)
                if value is None:
                    break  # a repeat would only time out again
    if rest_s:
        for contestant in contestants:
            for (program, what, unit), value in benchmark.rest(contestant, rest_s).items():
                note(f"idle, {program}: {what}", contestant, value, unit)
    return [Figures(*row, tuple(found)) for row, found in values.items()]


def measure_many(repeats: int, rest_s: float, console: Console) -> list[Figures]:
    """Measure the large case. Each trial gets new engines, which is faster than removing 200 containers."""
    values: dict[tuple[str, str, str], list[float | None]] = {}
    orchestrator = Gary()
    for trial in (ManyApplications.with_few, ManyApplications.with_many, ManyApplications.with_replicated) * repeats:
        with cluster(many_applications.HOSTS) as hosts:
            orchestrator.prepare(hosts)
            for result in trial(ManyApplications(hosts, orchestrator, rest_s)):
                values.setdefault((result.work, orchestrator.name, result.unit), []).append(result.value)
                log(console, orchestrator, result.work, result.value, result.unit)
    return [Figures(*row, tuple(found)) for row, found in values.items()]


def log(console: Console, contestant: Contestant, work: str, value: float | None, unit: str) -> None:
    shown = "never" if value is None else f"{value:.2f} {unit}"
    console.print(f"[dim]{time.strftime('%H:%M:%S')}[/] {contestant.name}: {work}: {shown}")


def table(figures: Sequence[Figures], contestants: Sequence[Contestant], rest_s: float) -> Table:
    """Return a table with the minimum, median and maximum of each measurement."""
    about_rest = f"idle figures are per host, and cover {rest_s:g} s"
    shown = Table(title="minimum / median / maximum", caption=about_rest)
    shown.add_column("work")
    for contestant in contestants:
        shown.add_column(contestant.name, justify="right")
    shown.add_column("target", justify="right")
    by_place = {(each.work, each.contestant): each.text for each in figures}
    for work in dict.fromkeys(each.work for each in figures):
        shown.add_row(work, *(by_place.get((work, each.name), "") for each in contestants), TARGETS.get(work, ""))
    return shown


def main() -> int:
    """Run the benchmark and print the results. Return exit code 2 if engines cannot run."""
    parser = argparse.ArgumentParser(
        description="Compare Gary with Docker Swarm and the raw Docker API on the same engines."
    )
    parser.add_argument("--case", choices=("small", "large"), help="measure only this case")
    parser.add_argument("--repeats", type=int, default=3, help="number of runs of each measurement")
    parser.add_argument(
        "--only", choices=sorted(CONTESTANTS), action="append", help="measure only this contestant (repeatable)"
    )
    parser.add_argument("--network", choices=(PRIVATE, "host"), default=PRIVATE, help="network mode in the small case")
    parser.add_argument("--patience", type=float, default=90, help="seconds to wait for a failover")
    parser.add_argument("--rest", type=float, default=60, help="seconds to measure at rest; 0 skips this")
    add_cores_option(parser)
    parser.add_argument("--json", type=Path, help="also write all values to this file")
    chosen = parser.parse_args()
    os.sched_setaffinity(0, chosen.cores)  # The hosts inherit it.
    for package in ("crdt", "gossip", "gary"):  # As in an installation, even if Python may not write bytecode.
        compileall.compile_dir(REPOSITORY / package, quiet=1)
    console = Console(stderr=True)
    if reason := missing_for_engines():
        console.print(f"cannot measure here: {reason}")
        return 2
    contestants = [CONTESTANTS[name]() for name in chosen.only or CONTESTANTS]
    figures: list[Figures] = []
    if chosen.case != "large":
        with cluster(HOSTS) as hosts:
            benchmark = Benchmark(hosts, chosen.network, chosen.patience, console)
            figures += measure(benchmark, contestants, chosen.repeats, chosen.rest)
    if chosen.case != "small" and Gary() in contestants:
        figures += measure_many(chosen.repeats, chosen.rest, console)
    output = Console()
    if not output.is_terminal:
        output = Console(width=TABLE_WIDTH)  # a file has no terminal width
    output.print(table(figures, contestants, chosen.rest))
    if chosen.json:
        chosen.json.write_text(json.dumps([asdict(each) for each in figures], indent=2) + "\n")
    return 0


if __name__ == "__main__":
    sys.exit(main())
