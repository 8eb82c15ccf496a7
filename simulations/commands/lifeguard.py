"""Reproduce the Lifeguard paper's experiment: compare false positives, latency and traffic with plain SWIM.

Exits with 1 if the results contradict the paper.
"""

from __future__ import annotations

import argparse
from pathlib import Path

from rich.text import Text

from gary.cli.terminal import print_document, print_stderr, show
from simulations import lifeguard, outputs
from simulations.lifeguard_report import Verdict, from_json, plots, tables, to_json, verdicts
from simulations.trials import run_all


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the options that select the trials, the number of workers and the output."""
    size = parser.add_mutually_exclusive_group()
    size.add_argument("--smoke", action="store_const", const="smoke", dest="grid", help="run a tiny grid (seconds)")
    size.add_argument(
        "--full", action="store_const", const="full", dest="grid", help="run many more sizes and seeds (takes days)"
    )
    size.add_argument(
        "--from", type=Path, dest="results", metavar="FILE", help="show results saved with --json instead of running"
    )
    parser.add_argument("--workers", type=int, default=0, help="number of processes (default: one per core)")
    parser.add_argument("--json", action="store_true", help="print all trials as JSON instead of tables")
    parser.add_argument("--plots", type=outputs.plots, metavar="DIRECTORY", help="write SVG plots to this directory")
    parser.set_defaults(grid="default")


def run(options: argparse.Namespace) -> int:
    """Run or load the Lifeguard experiment and print it. Return 1 if the results contradict the paper."""
    if options.results:
        try:
            results = from_json(options.results.read_text(encoding="utf-8"))
        except OSError as error:
            print_stderr(f"cannot read {options.results}: {error.strerror}")
            return 2
        except (ValueError, LookupError, TypeError, AttributeError):
            print_stderr(f"invalid results in {options.results}: expected the output of --json")
            return 2
    else:
        trials = lifeguard.GRIDS[options.grid].trials()
        results = list(zip(trials, run_all(lifeguard.run, trials, workers=options.workers), strict=True))
    if options.plots:
        for name, svg in plots(results).items():
            (options.plots / name).write_text(svg, encoding="utf-8")
    if options.json:
        print_document(to_json(results))
        return 0
    show(*tables(results))
    found = verdicts(results)
    for verdict in found:
        show(Text.assemble(_outcome(verdict), f"  {verdict.claim}: {verdict.found}"))
    return 0 if all(verdict.holds for verdict in found if verdict.is_measured) else 1


def _outcome(verdict: Verdict) -> Text:
    if not verdict.is_measured:
        return Text("unknown", "yellow")
    return Text("holds") if verdict.holds else Text("fails", "red")
