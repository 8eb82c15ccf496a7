"""Measures the speed and memory use of complete agents in the simulator.

    python -m tests.benchmarks.simulating [--nodes 500,1000,2000] [--faults [1000]] [--compiled]

There is one deployment of three containers for every ten hosts, and the idle cluster is measured after startup.
``--faults`` adds a minute with all kinds of faults and the checkers. Each size runs in its own process.
"""

from __future__ import annotations

import argparse
import multiprocessing
import os
import sys
import time
from dataclasses import dataclass
from pathlib import Path

from rich.console import Console
from rich.table import Table

from gary.spec import Service, Spec, to_json
from simulations.build import build
from simulations.commands.run_scenario import PLAIN
from simulations.compilation import compiled, default_cache, exec_module
from simulations.run import Run
from simulations.scenarios.library import Overrides
from simulations.scenarios.model import Hosts, Scenario
from simulations.trials import reduce_garbage_collection
from tests.benchmarks.measuring import resident_mb

REST_S = 20.0
NODES_PER_DEPLOYMENT = 10
SETTLE_S = 30.0
FAULTY = 200


@dataclass(frozen=True, slots=True)
class Row:
    """One result. ``speed`` is the number of simulated seconds per second of CPU time."""

    what: str
    speed: float
    memory_mb: float


def at_rest(nodes: int) -> Row:
    reduce_garbage_collection()
    scenario = Scenario(hosts=(Hosts(nodes),), deployments=())
    cluster, _ = build(scenario)
    cluster.found()
    # Each group of ten hosts stays separate until its deployment runs, which avoids cluster-wide startup gossip.
    for first in range(0, nodes, NODES_PER_DEPLOYMENT):
        cluster.acquaint(cluster.hosts[first : first + NODES_PER_DEPLOYMENT])
        spec = Spec(f"app-{first}", (Service("web", image="registry.example/app:1", replicas=3),))
        cluster.post(cluster.hosts[first], "deploy", {"spec": to_json(spec)})
    cluster.run(SETTLE_S)
    cluster.acquaint()
    cluster.run(SETTLE_S)
    assert cluster.sees_all()
    assert len(cluster.started()) == 3 * len(range(0, nodes, NODES_PER_DEPLOYMENT))
    began = time.process_time()
    cluster.run(REST_S)
    return Row(f"{nodes} hosts at rest", REST_S / (time.process_time() - began), resident_mb(os.getpid()))


def with_faults(nodes: int) -> Row:
    reduce_garbage_collection()
    changes = Overrides(nodes=nodes, deployments=nodes // 10, for_s=60.0, seed=7, chance=True)
    run = Run(changes.apply(PLAIN))
    began = time.process_time()
    for _ in run.steps():
        pass
    speed = run.cluster.clock.now / (time.process_time() - began)
    return Row(f"{nodes} hosts with all faults, checkers included", speed, resident_mb(os.getpid()))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--nodes", default="500,1000,2000", help="sizes (default: %(default)s)")
    parser.add_argument(
        "--faults", type=int, nargs="?", const=FAULTY, help=f"this many hosts ({FAULTY}) with faults, too"
    )
    parser.add_argument(
        "--compiled", action="store_true", help="compile the most used modules, like gary simulate --compiled"
    )
    options = parser.parse_args()
    if options.compiled:
        arguments = [argument for argument in sys.argv[1:] if argument != "--compiled"]
        here = {**os.environ, "PYTHONPATH": str(Path(__file__).parents[2])}
        exec_module(compiled(default_cache(os.environ)), "tests.benchmarks.simulating", arguments, here)
    with multiprocessing.get_context("spawn").Pool(1, maxtasksperchild=1) as pool:
        rows = [pool.apply(at_rest, (nodes,)) for nodes in map(int, options.nodes.split(","))]
        if options.faults:
            rows.append(pool.apply(with_faults, (options.faults,)))
    table = Table("simulated cluster", "x real time", "MB")
    for row in rows:
        table.add_row(row.what, f"{row.speed:.1f}", f"{row.memory_mb:.0f}")
    Console().print(table)


if __name__ == "__main__":
    main()
