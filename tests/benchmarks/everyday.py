"""Prints the times of everyday work, under Docker Compose on one host and under Gary on three, with their targets.

    python -m tests.benchmarks.everyday [--repetitions 3] [--timeline] [edit replicated plain]

``edit`` deploys a one-line edit of built code: a migration, a worker and two web replicas from one Dockerfile, beside a
replicated volume. Its servers stop at once, and have a health check every second. The other cases take the outage of
a PostgreSQL with 0.3 GB of tables at 100 transactions a second, on a replicated or a plain volume. That is the longest
time between two commits of a client on a fourth host, which tries ten times a second. A lost commit fails the run.

The machine must be idle. Needs root, the prerequisites of the engine tests, and Docker Compose 2 in
``GARY_TEST_COMPOSE``.
"""

from __future__ import annotations

import argparse
import contextlib
import itertools
import json
import statistics
import subprocess
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

from rich.console import Console
from rich.table import Table

from tests.benchmarks.failover import TIMEOUT_S, Database
from tests.engines.engines import IMAGE, request
from tests.engines.hosts import Cluster, Host, cluster
from tests.engines.namespaces import run
from tests.engines.releases import PRESENT
from tests.engines.requirement import docker_compose

COMPOSE, GARY = "Compose on one host", "Gary on three"
SCALE = 20
REST_S = 3.0
EDIT = "Deploy a one-line edit of built code"
EDIT_FACTOR, WATCH_S, EXTRA_OUTAGE_S = 1.5, 5.0, 1.5
Figure = tuple[str, str, float]
"""The work, who did it, and its time."""

_SERVER = "trap 'exit 0' TERM; httpd -p 80 -h /app; sleep 1000000 & wait"
_HEALTH = {"test": ["CMD", "wget", "-qO/dev/null", "http://127.0.0.1/"], "interval": "1s"}
_REPLICATION = {"replicate": True, "partition": "failover"}


def built_application() -> dict[str, object]:
    server = {"command": ["sh", "-c", _SERVER], "healthcheck": _HEALTH}
    after_migration = {"build": ".", "depends_on": {"migrate": {"condition": "service_completed_successfully"}}}
    database = {"image": IMAGE, "command": ["sh", "-c", f"mkdir -p /app; touch /app/index.html; {_SERVER}"]}
    services = {
        "db": server | database | {"volumes": ["data:/data"], "x-gary": _REPLICATION},
        "migrate": {"build": ".", "command": ["true"], "depends_on": {"db": {"condition": "service_healthy"}}},
        "worker": server | after_migration,
        "web": server | after_migration | {"deploy": {"replicas": 2}},
    }
    return {"name": "shop", "services": services, "volumes": {"data": {}}}


def compose(host: Host, file: Path, *arguments: str) -> None:
    command = [docker_compose(), "--file", str(file), *arguments]
    run(host.machine.entering(command, host.agent.docker_environment), timeout_s=TIMEOUT_S)


@contextlib.contextmanager
def timeline(hosts: Sequence[Host], title: str, *, is_shown: bool) -> Iterator[None]:
    """Print what the engines and the agents have logged during the block."""
    began = time.time()
    yield
    if not is_shown:
        return
    ended = time.time()
    lines = [(ended, "", "the end")]
    for host in hosts:
        _, events = request(host.engine.socket, "GET", f"/events?since={began:.3f}&until={ended:.3f}")
        for event in map(json.loads, events.splitlines()):
            if not event["Action"].startswith("exec_"):
                name = event["Actor"]["Attributes"].get("name", "")[:40]
                lines.append((event["timeNano"] / 1e9, host.name, f"engine: {event['Type']} {name} {event['Action']}"))
    logged = (each for each in hosts[0].agent.events() if each["at"] >= began) if hosts[0].agent.runs else ()
    lines += ((each["at"], each["node_name"], f"{each['slot']} {each['message']}") for each in logged)
    print(title, *(f"{at - began:7.2f} {host:3} {text}" for at, host, text in sorted(lines)), sep="\n", flush=True)


def edit(hosts: Cluster, repetitions: int, is_shown: bool) -> Iterator[Figure]:
    *nodes, alone = hosts.hosts
    hosts.start_agents(len(nodes))
    file = hosts.write(built_application())
    project = file.parent / "project"
    (project / "app").mkdir(parents=True)
    (project / "Dockerfile").write_text(f"FROM {IMAGE}\nCOPY app /app\n")
    file = file.rename(project / "compose.yaml")
    deploys: dict[str, tuple[Sequence[Host], Callable[[], object]]] = {
        COMPOSE: ([alone], lambda: compose(alone, file, "up", "--detach", "--build", "--wait")),
        GARY: (nodes, lambda: nodes[0].agent.gary("deploy", str(file), timeout_s=TIMEOUT_S)),
    }
    for name, (used, deploy) in deploys.items():
        for number in range(repetitions + 1):
            (project / "app" / "index.html").write_text(f"version {number}\n")
            time.sleep(REST_S)
            with timeline(used, f"{name}: edit {number}", is_shown=is_shown and number > 0):
                began = time.monotonic()
                deploy()
                taken_s = time.monotonic() - began
            if number:  # The first one creates the application.
                yield EDIT, name, taken_s
        if name == COMPOSE:
            compose(alone, file, "down")


def outages(hosts: Cluster, repetitions: int, is_shown: bool, **settings: object) -> Iterator[Figure]:
    database, kind = Database(hosts, PRESENT, mark_interval_s=0.1), "replicated" if settings else "plain"
    move, reboot = (f"Outage of PostgreSQL on a {kind} volume: {work}" for work in ("move", "drain and reboot"))
    first = database.servers[0]

    def fill() -> None:
        database.query("CREATE TABLE marks (number int); SELECT 1")
        loading = database.command("pgbench", "-iq", "-I", "dtGvp", f"-s{SCALE}", timeout_ms=0)
        subprocess.run(loading, capture_output=True, check=True)
        database.query("CHECKPOINT; SELECT 1")

    def outage_s(title: str, work: Callable[[], object]) -> float:
        time.sleep(2 * REST_S)
        with timeline(database.servers, title, is_shown=is_shown):
            began = time.monotonic()
            work()
            down_s, lost_s = database.outcome(began)
        assert not lost_s, f"{title} has lost {lost_s:.1f} s of commits"
        return down_s

    def move_away() -> None:
        home = database.home
        target = next(host for host in database.servers if host is not home)
        home.agent.gary("move", "shop/db", "--to", target.name, timeout_s=TIMEOUT_S)

    def drain_and_reboot() -> None:
        home = database.home
        home.agent.gary("drain", home.name, timeout_s=TIMEOUT_S)
        home.agent.stop(is_host_shutting_down=True)
        home.power_off()
        home.boot()
        hosts.eventually(lambda: hosts.sees(home, database.servers), TIMEOUT_S, "the host is back")
        home.agent.gary("undrain", home.name)

    file = hosts.write(database.file())
    compose(first, file, "up", "--detach")
    fill()
    with database.under_load():
        for _ in range(repetitions):
            taken_s = outage_s(f"{COMPOSE}: restart", lambda: compose(first, file, "restart"))
            yield from ((work, COMPOSE, taken_s) for work in (move, reboot))
    compose(first, file, "down", "--volumes")
    database.commits.clear()
    database.deploy(**settings)
    fill()
    with database.under_load():
        for work, _ in itertools.product((move, reboot), range(repetitions)):
            if settings:
                database.wait_for_copies(2)
            yield work, GARY, outage_s(work, move_away if work == move else drain_and_reboot)


CASES: dict[str, Callable[[Cluster, int, bool], Iterator[Figure]]] = {
    "edit": edit,
    "replicated": lambda *arguments: outages(*arguments, **_REPLICATION),
    "plain": outages,
}


def table(times_s: dict[str, dict[str, list[float]]]) -> Table:
    shown = Table("Median (minimum to maximum), s", COMPOSE, GARY, "Target")
    for work, runs in times_s.items():
        medians = {name: statistics.median(each) for name, each in runs.items()}
        cells = {name: f"{medians[name]:.1f} ({min(each):.1f} to {max(each):.1f})" for name, each in runs.items()}
        target_s = EDIT_FACTOR * medians[COMPOSE] + WATCH_S if work == EDIT else medians[COMPOSE] + EXTRA_OUTAGE_S
        verdict = "" if GARY not in medians else ": met" if medians[GARY] <= target_s else ": missed"
        shown.add_row(work, cells[COMPOSE], cells.get(GARY, ""), f"{target_s:.1f}{verdict}")
    return shown


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("cases", nargs="*", default=list(CASES), help=", ".join(CASES))
    parser.add_argument("--repetitions", type=int, default=3)
    parser.add_argument("--timeline", action="store_true", help="also print the events of each run")
    options = parser.parse_args()
    times_s: dict[str, dict[str, list[float]]] = defaultdict(lambda: defaultdict(list))
    try:
        for name in options.cases:
            with cluster(4) as hosts:
                for work, who, taken_s in CASES[name](hosts, options.repetitions, options.timeline):
                    times_s[work][who].append(taken_s)
    finally:
        Console(width=140).print(table(times_s))


if __name__ == "__main__":
    main()
