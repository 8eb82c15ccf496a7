"""Counts the function calls of simulated agents: ``python -m tests.benchmarks.calls [--record] [--profile WORK]``.

Unlike times, these counts repeat exactly on a busy machine, so ``tests/simulations/test_calls.py`` compares them with
``calls.json``. They are an alarm, not a target: do not inline code to lower them.
"""

from __future__ import annotations

import argparse
import cProfile
import json
import pstats
from collections import defaultdict
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from types import CodeType

from gary.spec import Service, Spec
from gary.spec.replication import Replicate
from simulations.cluster import Cluster
from tests.benchmarks.agent_inputs import around_inputs
from tests.simulations.replicated import database, serving
from tests.simulations.support import cluster_of, per_host

RECORD = Path(__file__).with_suffix(".json")
GROWTH_MAX = 1.05
SEED = 1
"""Other seeds change the counts by at most 2 %, so a change that only shifts the random choices raises no alarm."""
HOSTS = 4
APPLICATIONS = 12
SERVICES = ("web", "db")
SETTLE_S = 60.0
MEASURE_S = 60.0
DEPLOY_S = 3.0
_SOURCE = tuple(f"{Path(__file__).parents[2] / package}/" for package in ("crdt", "gary", "gossip"))
_INLINED = ("<listcomp>", "<dictcomp>", "<setcomp>")
"""These are calls only before Python 3.12."""


@dataclass
class Work:
    """The profile of the agents during some units of one kind of work."""

    profile: cProfile.Profile = field(default_factory=cProfile.Profile)
    units: float = 0.0

    def add(self, cluster: Cluster, action: Callable[[], object], units: float) -> None:
        with around_inputs(cluster, lambda host, handle: self.profile.runcall(handle)):
            action()
        self.units += units

    @property
    def calls(self) -> int:
        """The calls of Gary's own functions per unit."""
        return round(sum(entry.callcount for entry in self.profile.getstats() if _is_own(entry.code)) / self.units)


def _is_own(code: CodeType | str) -> bool:
    return not isinstance(code, str) and code.co_filename.startswith(_SOURCE) and code.co_name not in _INLINED


def _stateless(works: Mapping[str, Work]) -> None:
    cluster = cluster_of(HOSTS, SEED, has_private_networks=True)

    def deploy_all() -> None:
        for number in range(APPLICATIONS):
            spec = Spec(f"app{number}", tuple(Service(name, image="img") for name in SERVICES))
            assert cluster.deploy(cluster.hosts[0], spec).error is None
            cluster.run(DEPLOY_S)

    works["deploy"].add(cluster, deploy_all, APPLICATIONS)
    cluster.run(SETTLE_S)
    works["idle second"].add(cluster, lambda: cluster.run(MEASURE_S), HOSTS * MEASURE_S)
    ((busiest, lost),) = per_host(cluster).most_common(1)
    cluster.kill(next(host for host in cluster.hosts if host.name == busiest))
    works["failover"].add(cluster, lambda: cluster.run(MEASURE_S), lost)
    assert per_host(cluster).total() == APPLICATIONS * len(SERVICES)


def _replicated(works: Mapping[str, Work]) -> None:
    cluster = cluster_of(3, SEED, has_private_networks=True)
    assert cluster.deploy(cluster.hosts[0], database(replicate=Replicate())).error is None
    cluster.run(SETTLE_S)
    works["replicating second"].add(cluster, lambda: cluster.run(MEASURE_S), len(cluster.hosts) * MEASURE_S)
    assert len(serving(cluster)) == 1


def measure() -> Mapping[str, Work]:
    """Return the work for one deploy, for one container of a failover, and for one second of one host."""
    works: defaultdict[str, Work] = defaultdict(Work)
    _stateless(works)
    _replicated(works)
    return works


def outdated(calls: Mapping[str, int], recorded: Mapping[str, int]) -> list[str]:
    """Describe each count that differs too much from its record. A record that is too high would hide later growth."""
    return [
        f"{work}: {count} calls, recorded {recorded[work]}"
        for work, count in calls.items()
        if not recorded[work] / GROWTH_MAX <= count <= recorded[work] * GROWTH_MAX
    ]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--record", action="store_true", help=f"also write the counts to {RECORD.name}")
    parser.add_argument("--profile", choices=json.loads(RECORD.read_text()), help="show the functions of this work")
    options = parser.parse_args()
    works = measure()
    if options.profile:
        pstats.Stats(works[options.profile].profile).sort_stats("cumulative").print_stats(80)
    text = json.dumps({name: work.calls for name, work in works.items()}, indent=2)
    print(text)
    if options.record:
        RECORD.write_text(text + "\n")


if __name__ == "__main__":
    main()
