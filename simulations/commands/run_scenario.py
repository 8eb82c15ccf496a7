"""Simulate a cluster of up to thousands of agents in virtual time, and check that it behaves correctly.

Without a scenario, simulates --nodes hosts with --deployments deployments. Exits with 1 if a check fails, with 2 if the
run cannot start, and with 130 after Ctrl-C, which prints the report so far.

    gary simulate zone-loss
    gary simulate --nodes 200 --deployments 20 --for 1m --seed 7 --faults --report run.html
    gary simulate my.toml --faults --record run.trace
"""

from __future__ import annotations

import argparse
import time
from collections.abc import Callable

from rich.progress import TextColumn

from gary import __version__
from gary.cli.terminal import print_document, print_stderr, show
from gary.text.shell_commands import shell_command
from simulations import outputs, units
from simulations.estimate import available_bytes, memory_bytes
from simulations.report.text import summary
from simulations.result import Result
from simulations.run import REST_S, Run
from simulations.scenarios.library import Overrides, Source, find
from simulations.scenarios.model import Scenario
from simulations.scenarios.reader import ScenarioError
from simulations.trace import Checkpoint, TraceHeader
from simulations.trials import progress_display, reduce_garbage_collection

PLAIN = Source("plain.toml", 'about = "A cluster defined by command-line options."\nhosts = [{ count = 20 }]\n')


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the options for the scenario, its overrides and the output files."""
    parser.add_argument(
        "scenario", nargs="?", help="a built-in scenario (see 'gary simulate scenarios') or a TOML file"
    )
    add_changes(parser)
    parser.add_argument("--seed", type=int, help="random seed; the same seed reproduces the same run")
    parser.add_argument(
        "--record", type=outputs.file, metavar="FILE", help="write a trace file for 'gary simulate replay'"
    )
    parser.add_argument("--report", type=outputs.file, metavar="FILE", help="write an HTML report with plots")
    parser.add_argument("--json", action="store_true", help="print the full result as JSON")


def add_changes(parser: argparse.ArgumentParser) -> None:
    """Add the options that override settings of a scenario."""
    parser.add_argument("--nodes", type=_integer_at_least(1), metavar="N", help="number of hosts")
    parser.add_argument(
        "--deployments",
        type=_integer_at_least(0),
        metavar="N",
        help="number of deployments, all like the scenario's first",
    )
    parser.add_argument(
        "--for", dest="for_s", type=duration_s, metavar="TIME", help="virtual time to simulate, such as 10m"
    )
    parser.add_argument("--faults", action="store_true", help="also inject random faults of all kinds")
    parser.add_argument(
        "--set",
        action="append",
        default=[],
        metavar="KEY=VALUE",
        type=setting,
        help="override a key of the scenario file",
    )


def changes_in(options: argparse.Namespace, seed: int | None) -> Overrides:
    return Overrides(options.nodes, options.deployments, options.for_s, seed, options.faults, tuple(options.set))


def run(options: argparse.Namespace) -> int:
    """Run a scenario and print its report. Return 1 if a check fails, 2 for invalid input, or 130 after Ctrl-C."""
    try:
        source = find(options.scenario) if options.scenario else PLAIN
        head = TraceHeader(__version__, source, changes_in(options, options.seed))
        scenario = head.scenario()
    except ScenarioError as error:
        print_stderr(*error.lines())
        return 2
    impossible = memory_error(scenario)
    if impossible:
        print_stderr(impossible)
        return 2
    reduce_garbage_collection()
    result, marks, interrupted = play(Run(scenario, replay_command(options.scenario, head.changes, scenario.seed)))
    if options.json:
        print_document(result.to_json())
    else:
        show(summary(result))
    status = 130 if interrupted else 0 if result.passed else 1
    if options.record:
        text = "\n".join([head.encode(), *(mark.encode() for mark in marks)])
        status = max(status, outputs.write("trace", options.record, text + "\n"))
    if options.report:
        from simulations.report.page import page  # Loading matplotlib takes a second.

        if not outputs.can_draw():
            print_stderr(f"the report has only tables: {outputs.NO_PLOTS}")
        status = max(status, outputs.write("report", options.report, page(result)))
    return status


def memory_error(scenario: Scenario) -> str:
    """Return an error message if this machine has too little memory for the scenario, or else an empty string."""
    needed, available = memory_bytes(scenario), available_bytes()
    if available is not None and needed > available:
        return (
            f"cannot simulate {scenario.nodes} nodes: about {needed / 1e9:.1f} GB of memory is needed, but "
            f"{available / 1e9:.1f} GB is free; reduce --nodes or --deployments, or use a larger machine"
        )
    return ""


def play(run: Run) -> tuple[Result, list[Checkpoint], bool]:
    """Run a simulation with a progress bar. Return the result, the trace checkpoints, and whether Ctrl-C stopped it."""
    began = time.perf_counter()
    interrupted = False
    marks: list[Checkpoint] = []
    total_s = run.scenario.for_s + REST_S
    columns = TextColumn("{task.fields[simulated]}"), TextColumn("{task.fields[speed]}")
    with progress_display(*columns, transient=True) as progress:
        bar = progress.add_task(run.scenario.name, total=total_s, simulated="forming", speed="")
        try:
            for at_s in run.steps():
                marks.append(Checkpoint(at_s, run.cluster.trace))
                speed = run.cluster.clock.now / max(1e-9, time.perf_counter() - began)
                progress.update(
                    bar,
                    completed=min(at_s, total_s),
                    simulated=f"{units.format_duration(at_s)} simulated,",
                    speed=units.speed(speed),
                )
        except KeyboardInterrupt:
            interrupted = True
    result = run.report()
    result.real_s = time.perf_counter() - began
    return result, marks, interrupted


def replay_command(scenario: str | None, changes: Overrides, seed: int) -> str:
    """Return the ``gary simulate`` command line that reproduces a run."""
    options = {
        "--nodes": changes.nodes,
        "--deployments": changes.deployments,
        "--for": None if changes.for_s is None else units.format_exact_duration(changes.for_s),
        "--faults": changes.chance,
        "--set": [f"{key}={value}" for key, value in changes.sets],
        "--seed": seed,
    }
    file = f"./{scenario}" if scenario and scenario.startswith("-") else scenario
    return shell_command("gary simulate {} {}", [file] if file else [], options)


def duration_s(text: str) -> float:
    """Parse a command-line duration such as ``1m30s`` into seconds."""
    try:
        return units.duration_s(text)
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from error


def _integer_at_least(least: int) -> Callable[[str], int]:
    """Return an argparse type for integers that are at least ``least``."""

    def number(text: str) -> int:
        if not text.isdecimal() or int(text) < least:
            raise argparse.ArgumentTypeError(f"{text!r} is not an integer of at least {least}")
        return int(text)

    return number


def setting(text: str) -> tuple[str, str]:
    """Parse a ``KEY=VALUE`` command-line argument."""
    key, equals, value = text.partition("=")
    if not equals:
        raise argparse.ArgumentTypeError(f"{text!r} is not KEY=VALUE")
    return key, value
