"""Measure how gossip settings trade off failure detection time, false positives and traffic.

Varies one setting at a time, and takes about half an hour of CPU time. Exits with 1 if a setting has the opposite of
its expected effect.
"""

from __future__ import annotations

import argparse

from gary.cli.terminal import print_document, print_stderr
from simulations import outputs, tradeoff
from simulations.trials import run_all


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the options for the random seed, the number of workers and plot output."""
    parser.add_argument("--seed", type=int, default=1, help="random seed (default: %(default)s)")
    parser.add_argument("--workers", type=int, default=0, help="number of processes (default: one per core)")
    parser.add_argument("--plots", type=outputs.plots, metavar="DIRECTORY", help="write SVG plots to this directory")


def run(options: argparse.Namespace) -> int:
    """Run the trade-off experiment. Return 1 if a setting has the opposite of its expected effect."""
    tried = [(*configuration, options.seed) for configuration in tradeoff.configurations()]
    points = run_all(tradeoff.measured, tried, workers=options.workers)
    print_document(tradeoff.table(points))
    if options.plots:
        for name, drawing in tradeoff.drawn(points).items():
            (options.plots / name).write_text(drawing, encoding="utf-8")
    problems = tradeoff.problems(points)
    for problem in problems:
        print_stderr(f"check failed: {problem}")
    return 1 if problems else 0
