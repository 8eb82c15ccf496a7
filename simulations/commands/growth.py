"""Measure how idle traffic, failure detection, gossip latency and memory scale from 100 to 10,000 agents.

Exits with 1 if any of them grows too fast. The default sizes take several minutes and 8 GB of memory.
"""

from __future__ import annotations

import argparse

from gary.cli.terminal import print_document, print_stderr
from simulations import growth, outputs
from simulations.trials import reduce_garbage_collection


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the options for cluster sizes, random seed and plot output."""
    sizes = list(growth.SIZES)
    parser.add_argument(
        "--agents", type=int, nargs="+", default=sizes, metavar="N", help=f"cluster sizes (default: {sizes})"
    )
    parser.add_argument("--seed", type=int, default=1, help="random seed (default: %(default)s)")
    parser.add_argument("--plots", type=outputs.plots, metavar="DIRECTORY", help="write SVG plots to this directory")


def run(options: argparse.Namespace) -> int:
    """Run the growth experiment. Return 1 if idle traffic, detection time or memory grows too fast."""
    if min(options.agents) < growth.AGENTS_MIN:
        print_stderr(f"--agents must be at least {growth.AGENTS_MIN}, because the experiment kills some of them")
        return 2
    reduce_garbage_collection()
    rows = []
    for agents in options.agents:
        print_stderr(f"measuring {agents} agents")
        rows.append(growth.grow(agents, options.seed))
    print_document(growth.table(rows))
    if options.plots:
        for name, svg in growth.plots(rows).items():
            (options.plots / name).write_text(svg, encoding="utf-8")
    problems = growth.problems(rows)
    for problem in problems:
        print_stderr(f"check failed: {problem}")
    return 1 if problems else 0
