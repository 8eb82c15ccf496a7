"""Measure gossip traffic and failure detection while 1 % of 2,000 agents are replaced every minute.

Exits with 1 if traffic exceeds its limits, a live member is declared dead, or the member lists differ at the end.
"""

from __future__ import annotations

import argparse

from gary.cli.terminal import print_document, print_stderr
from simulations import churn
from simulations.trials import reduce_garbage_collection


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the options for cluster size, random seed, duration and replacement rate."""
    parser.add_argument("--agents", type=int, default=churn.AGENTS, help="number of agents (default: %(default)s)")
    parser.add_argument("--seed", type=int, default=1, help="random seed (default: %(default)s)")
    parser.add_argument(
        "--duration", type=int, default=churn.DURATION_S, metavar="S", help="seconds to measure (default: %(default)s)"
    )
    parser.add_argument(
        "--replaced",
        type=float,
        default=churn.REPLACED_PER_MINUTE,
        metavar="SHARE",
        help="fraction of the agents to replace per minute (default: %(default)s)",
    )


def run(options: argparse.Namespace) -> int:
    """Run the churn experiment. Return 1 if a limit is exceeded, or 2 if the options are unusable."""
    if options.agents * options.replaced * options.duration < 120:
        print_stderr("fewer than two agents would be replaced; increase --agents, --replaced or --duration")
        return 2
    reduce_garbage_collection()
    result = churn.churn(
        options.agents, options.seed, duration_s=options.duration, replaced_per_minute=options.replaced
    )
    print_document(churn.table(result))
    problems = churn.problems(result)
    for problem in problems:
        print_stderr(f"check failed: {problem}")
    return 1 if problems else 0
