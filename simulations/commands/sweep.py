"""Run a scenario many times in parallel, with different seeds and settings.

Each result is saved in a directory, so an interrupted sweep resumes where it stopped. One report covers all runs.
--vary takes a key of the scenario file and its values; repeat it to run every combination.

    gary simulate sweep zone-loss --seeds 1-100 --into sweep
    gary simulate sweep my.toml --seeds 1-10 --vary hosts.0.count=10,30,100 --vary faults.0.lasts=10s,1m --into sweep
"""

from __future__ import annotations

import argparse
import hashlib
import itertools
from dataclasses import dataclass, replace
from pathlib import Path

from gary import __version__
from gary.cli.terminal import print_document, print_stderr, show
from simulations import outputs
from simulations.commands.run_scenario import PLAIN, add_changes, changes_in, memory_error, replay_command, setting
from simulations.report.text import merged_summary
from simulations.result import from_json
from simulations.run import Run
from simulations.scenarios.library import find
from simulations.scenarios.model import Scenario
from simulations.scenarios.reader import ScenarioError
from simulations.trials import BACKENDS, DaskMissing, run_all


@dataclass(frozen=True, slots=True)
class Trial:
    """One run of a parameter sweep. Its result is saved in ``file``."""

    scenario: Scenario
    replay: str
    file: Path


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the options for the scenario, the seeds and settings to vary, the output directory and the workers."""
    parser.add_argument("scenario", nargs="?", help="a built-in scenario or a TOML file")
    add_changes(parser)
    parser.add_argument(
        "--seeds", type=_seeds, default=[1], metavar="RANGE", help="random seeds, such as 1-100 or 3,5,8 (default: 1)"
    )
    parser.add_argument(
        "--vary",
        action="append",
        default=[],
        metavar="KEY=V1,V2",
        type=setting,
        help="run with each of these values for a scenario key",
    )
    parser.add_argument(
        "--into",
        type=outputs.directory,
        default="sweep",
        metavar="DIRECTORY",
        help="directory for the results (default: %(default)s)",
    )
    parser.add_argument("--workers", type=int, default=0, help="number of processes (default: one per core)")
    parser.add_argument(
        "--backend", choices=BACKENDS, default="loky", help="loky runs local processes; dask can use several machines"
    )
    parser.add_argument(
        "--scheduler",
        default="",
        metavar="ADDRESS",
        help="address of the Dask scheduler (default: run on this machine)",
    )
    parser.add_argument("--json", action="store_true", help="print all results as JSON, one per line")


def run(options: argparse.Namespace) -> int:
    """Run the sweep and write its report. Return 1 if any run fails, 2 for invalid input, or 130 after Ctrl-C."""
    try:
        trials = _trials(options)
        impossible = next((message for trial in trials if (message := memory_error(trial.scenario))), "")
    except ScenarioError as error:
        print_stderr(*error.lines())
        return 2
    if impossible:
        print_stderr(impossible)
        return 2
    missing = [trial for trial in trials if not trial.file.exists()]
    if len(missing) < len(trials):
        print_stderr(f"skipping {len(trials) - len(missing)} of {len(trials)} runs that already have results")
    interrupted = False
    try:
        run_all(
            play,
            missing,
            workers=options.workers,
            backend=options.backend,
            scheduler=options.scheduler,
            done=lambda trial, text: keep(trial.file, text),
        )
    except DaskMissing as error:
        print_stderr(str(error))
        return 2
    except KeyboardInterrupt:
        interrupted = True
        print_stderr(f"interrupted; run the same command to resume from the results in {options.into}")
    results = [from_json(trial.file.read_text(encoding="utf-8")) for trial in trials if trial.file.exists()]
    if options.json:
        for result in results:
            print_document(result.to_json(indent=None))
    else:
        show(merged_summary(results))
    status = 130 if interrupted else 0 if all(result.passed for result in results) else 1
    if not outputs.can_draw():
        print_stderr(f"skipping the HTML report: {outputs.NO_PLOTS}")
        return status
    # Needs the optional matplotlib.
    from simulations.report.merged import merged_page

    return max(status, outputs.write("report", options.into / "report.html", merged_page(results)))


def play(trial: Trial) -> str:
    """Run one trial and return its result as JSON, since it may run on another machine."""
    return Run(trial.scenario, trial.replay).run_to_completion().to_json()


def keep(file: Path, text: str) -> None:
    """Write a result file atomically."""
    unfinished = file.with_suffix(".part")
    unfinished.write_text(text, encoding="utf-8")
    unfinished.rename(file)


def _trials(options: argparse.Namespace) -> list[Trial]:
    source = find(options.scenario) if options.scenario else PLAIN
    axes = [[(key, value) for value in values.split(",")] for key, values in options.vary]
    trials = []
    for settings, seed in itertools.product(itertools.product(*axes), options.seeds):
        changes = changes_in(options, seed)
        changes = replace(changes, sets=(*changes.sets, *settings))
        scenario = changes.apply(source)
        digest = hashlib.sha256(f"{__version__} {changes} {scenario}".encode()).hexdigest()
        replay = replay_command(options.scenario, changes, seed)
        trials.append(Trial(scenario, replay, options.into / f"seed-{seed}-{digest[:12]}.json"))
    return trials


def _seeds(text: str) -> list[int]:
    try:
        found: list[int] = []
        for part in text.split(","):
            low, dash, high = part.partition("-")
            found += range(int(low), int(high) + 1) if dash else [int(low)]
    except ValueError:
        found = []
    if not found:
        raise argparse.ArgumentTypeError(f"invalid seed range {text!r}: expected a form such as 1-100 or 3,5,8")
    return found
