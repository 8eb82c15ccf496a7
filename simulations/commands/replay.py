"""Replay a recorded simulation up to any moment, and show the state of its agents.

The replay is verified against the recording. Without --node, prints one line per host.

    gary simulate replay run.trace --until 1m30s --node n7
    gary simulate replay run.trace --json
"""

from __future__ import annotations

import argparse
import math
from pathlib import Path

from rich.progress import TaskProgressColumn

from gary import __version__
from gary.cli.terminal import print_json, print_stderr, show
from simulations.commands.run_scenario import duration_s
from simulations.inspection import full_state, overview
from simulations.run import Run
from simulations.scenarios.reader import ScenarioError
from simulations.trace import TraceError, decode
from simulations.trials import progress_display, reduce_garbage_collection


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the options for the trace file, the stop time and the hosts to show."""
    parser.add_argument("trace", type=Path, help="trace file written by --record")
    parser.add_argument(
        "--until",
        dest="until_s",
        type=duration_s,
        default=math.inf,
        metavar="TIME",
        help="stop this long after the cluster was formed (default: run to the end)",
    )
    parser.add_argument("--node", metavar="HOST", help="print the full state of this host and its agent as JSON")
    parser.add_argument("--json", action="store_true", help="print the full state of all hosts as JSON, one per line")


def run(options: argparse.Namespace) -> int:
    """Replay a trace. Return 1 if the run differs from the recording, or 2 if it cannot be replayed."""
    try:
        head, marks = decode(options.trace.read_text(encoding="utf-8", errors="replace"), __version__)
        scenario = head.scenario()
    except TraceError as error:
        print_stderr(f"{options.trace}: {error}")
        return 2
    except ScenarioError as error:
        print_stderr(*(f"{options.trace}: {line}" for line in error.lines()))
        return 2
    except OSError as error:
        print_stderr(f"cannot read {options.trace}: {error.strerror}")
        return 2
    reduce_garbage_collection()
    recorded = {mark.at_s: mark.trace for mark in marks}
    playing = Run(scenario, until_s=options.until_s)
    with progress_display(TaskProgressColumn(), transient=True) as progress:
        bar = progress.add_task(scenario.name, total=min(options.until_s, scenario.for_s))
        for at_s in playing.steps():
            progress.update(bar, completed=at_s)
            if recorded.get(at_s, playing.cluster.trace) != playing.cluster.trace:
                print_stderr(f"the replay differs from the recorded run at {at_s:.1f} s")
                return 1
    if options.node is None:
        if options.json:
            for each in playing.cluster.hosts:
                print_json(full_state(playing.cluster, each))
        else:
            show(overview(playing.cluster))
        return 0
    host = next((host for host in playing.cluster.hosts if host.name == options.node), None)
    if host is None:
        print_stderr(f"unknown host {options.node!r}: expected n0 to n{len(playing.cluster.hosts) - 1}")
        return 2
    print_json(full_state(playing.cluster, host), indent=1)
    return 0
