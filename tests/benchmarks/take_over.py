"""Compares the downtime of ``gary deploy --take-over`` with that of ``docker compose down`` and ``up``.

    python -m tests.benchmarks.take_over [--repetitions 3] [postgresql wordpress]

A project of ``tests/programs`` runs on one of three hosts, without replication. A client on another host connects to a
published port at least every 0.1 s, and the downtime is the longest time between two good answers. Each repetition has
new hosts, so the take-over is the cluster's first deploy. The exit code is 1 if the median take-over is down more than
5 s longer. Needs root, the prerequisites of the engine tests, and Docker Compose 2 in ``GARY_TEST_COMPOSE``.
"""

from __future__ import annotations

import argparse
import itertools
import os
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path

from tests.benchmarks.measuring import sampling, wait_until
from tests.engines.hosts import cluster
from tests.engines.namespaces import address
from tests.engines.requirement import postgresql
from tests.programs.clients import PostgreSQL, Program, WordPress
from tests.programs.project import TIMEOUT_S, Project

EXTRA_DOWNTIME_MAX_S = 5.0


@dataclass(frozen=True, slots=True)
class Case:
    """``probe`` returns a command that succeeds if the program serves on the port that ``service`` publishes."""

    program: type[Program]
    service: str
    port: str
    probe: Callable[[], Sequence[str]]


CASES = {
    "postgresql": Case(
        PostgreSQL,
        "postgres",
        "5432:5432",
        lambda: [str(Path(postgresql()[0]).with_name("pg_isready")), "--timeout=1", f"--host={address(1)}"],
    ),
    "wordpress": Case(
        WordPress,
        "wordpress",
        "8080:80",
        lambda: ["curl", "--fail", "--noproxy", "*", "--connect-timeout", "0.5", f"{address(1)}:8080/wp-login.php"],
    ),
}


def downtime_s(probe: Sequence[str], change: Callable[[], object]) -> float:
    answered_at: list[float] = []

    def ask() -> None:
        if subprocess.run(probe, capture_output=True, timeout=TIMEOUT_S, check=False).returncode == 0:
            answered_at.append(time.monotonic())

    with sampling(ask):
        wait_until(lambda: bool(answered_at), TIMEOUT_S, "the program answers")
        change()
        changed_at = time.monotonic()
        wait_until(lambda: answered_at[-1] > changed_at, TIMEOUT_S, "the program answers again")
    return max(later - earlier for earlier, later in itertools.pairwise(answered_at))


def measure(case: Case) -> tuple[float, float]:
    """Return the downtime of Compose, and that of a take-over."""
    with cluster(3) as hosts, hosts.own_directories() as parent:
        for image in case.program.images:
            image.give_to(hosts.hosts[0])
        project = Project(hosts, parent, case.program.name)
        with project.editing() as file:
            file["services"][case.service]["ports"] = [case.port]
        program = case.program(project)
        project.compose("up", "--detach")
        project.retry(program.set_up, "the first start")
        project.retry(lambda: program.write(["before"]), "a write")
        hosts.start_agents(3)
        probe = hosts.hosts[-1].machine.entering(case.probe())
        by_compose = downtime_s(probe, lambda: (project.compose("down"), project.compose("up", "--detach")))
        by_gary = downtime_s(probe, lambda: project.deploy("--take-over", "--yes"))
        assert project.retry(program.read, "a read") == {"before"}
        hosts.power_off()  # The writers must end before their directories are removed.
    return by_compose, by_gary


def spread(times_s: Sequence[float]) -> str:
    return f"{min(times_s):.1f} / {statistics.median(times_s):.1f} / {max(times_s):.1f} s"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("cases", nargs="*", default=list(CASES), help=", ".join(CASES))
    parser.add_argument("--repetitions", type=int, default=3)
    options = parser.parse_args()
    extras_s = []
    for name in options.cases:
        by_compose, by_gary = zip(*(measure(CASES[name]) for _ in range(options.repetitions)), strict=True)
        extras_s.append(statistics.median(by_gary) - statistics.median(by_compose))
        print(
            f"{name}: down and up {spread(by_compose)}; take-over {spread(by_gary)}; "
            f"difference of the medians {extras_s[-1]:+.1f} s; load {os.getloadavg()[0]:.1f}",
            flush=True,
        )
    sys.exit(max(extras_s) > EXTRA_DOWNTIME_MAX_S)


if __name__ == "__main__":
    main()
