"""Measures how many deliberate bugs ``make changed`` catches, and how soon.

    python -m tests.benchmarks.changed [--seed 1] [--workers auto] [--only TEXT ...] [--passing]

It works on a clone of the last commit in ``build/changed-benchmark``. Delete the clone to measure a run without a
record. Each bug starts from the same record of a passing run, so one failure does not affect the next order. Lint and
the tests that look for a mutation's text are left out. The mutations run in random order, so that an interrupted
benchmark is a fair sample.

The mutations' scenarios are among the quick tests, so expect a lower rate for other bugs.
"""

from __future__ import annotations

import argparse
import inspect
import os
import random
import re
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from gary.core.replication.failover.protocol import vote
from gary.core.replication.home.home import Home
from tests.changed.plugin import RECORDS
from tests.simulations.mutations import MUTATIONS

REPOSITORY = Path(__file__).parents[2]
CLONE = REPOSITORY / "build" / "changed-benchmark"
TEXT_CHECKS = (
    "tests/simulations/test_mutations.py::test_a_mutation_changes_exactly_one_place_in_the_product",
    "tests/gary/core/replication/test_model.py::test_each_mutation_matches_one_place",
    "tests/gary/core/replication/test_model.py::test_an_invariant_breaks_if",
)


@dataclass(frozen=True, slots=True)
class Edit:
    name: str
    file: str
    old: str
    new: str


@dataclass(frozen=True, slots=True)
class Result:
    """``failure`` is the first test that failed, if any."""

    failure: str
    cpu_s: float
    wall_s: float


def starting_with(function: Callable[..., object], statement: str) -> Edit:
    """Return an edit that inserts ``statement`` after the docstring of ``function``."""
    old = inspect.getsource(function)
    new, count = re.subn(r'( +)""".*?"""\n', rf"\g<0>\1{statement}\n", old, count=1, flags=re.DOTALL)
    assert count, f"{function} has no docstring"
    return Edit(
        f"{function.__qualname__}: {statement}", os.path.relpath(inspect.getfile(function), REPOSITORY), old, new
    )


def update_clone() -> None:
    subprocess.run(["git", "init", "--quiet", CLONE], check=True)
    for command in (
        ["git", "fetch", "--quiet", str(REPOSITORY), "HEAD"],
        ["git", "checkout", "--quiet", "--force", "FETCH_HEAD"],
        ["make", "--silent", "env", f"PYTHON={Path(sys.executable).resolve()}"],
    ):
        subprocess.run(command, cwd=CLONE, check=True)


def run_changed(name: str, workers: str) -> Result:
    arguments = " ".join([f"--numprocesses={workers}", *(f"--deselect={test}" for test in TEXT_CHECKS)])
    command = ["make", "--assume-old=lint", "changed", f"ARGS={arguments}"]
    before, started = os.times(), time.monotonic()
    done = subprocess.run(command, cwd=CLONE, capture_output=True, text=True, check=False)
    after, wall_s = os.times(), time.monotonic() - started
    cpu_s = after.children_user + after.children_system - before.children_user - before.children_system
    failures = re.findall(r"^(?:FAILED|ERROR) (\S+\.py.*)", done.stdout, re.MULTILINE)
    assert bool(failures) == bool(done.returncode), done.stdout + done.stderr
    print(f"{name}: {cpu_s:.0f} s of CPU, {wall_s:.0f} s")
    for line in (*re.findall(r"Selected tests.*", done.stdout)[:1], done.stdout.splitlines()[-1], *failures):
        print(f"    {line}", flush=True)
    return Result(failures[0] if failures else "", cpu_s, wall_s)


def run_edited(edit: Edit, workers: str) -> Result:
    """Run with ``edit``, and then restore the source, the record and the examples that Hypothesis has saved."""
    file, states = CLONE / edit.file, (RECORDS, ".hypothesis")
    source = file.read_text()
    assert source.count(edit.old) == 1, edit.name
    with tempfile.TemporaryDirectory() as saved:
        for state in states:
            shutil.copytree(CLONE / state, Path(saved, state))
        try:
            file.write_text(source.replace(edit.old, edit.new))
            return run_changed(edit.name, workers)
        finally:
            file.write_text(source)
            for state in states:
                shutil.rmtree(CLONE / state)
                shutil.move(Path(saved, state), CLONE / state)


def print_summary(results: list[Result]) -> None:
    caught = [result for result in results if result.failure]
    print(f"caught {len(caught)} of {len(results)}")
    if caught:
        for name, times in (("CPU", [each.cpu_s for each in caught]), ("wall", [each.wall_s for each in caught])):
            print(f"{name} time: median {statistics.median(times):.0f} s, maximum {max(times):.0f} s")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seed", type=int, default=1, help="seed of the mutations' order")
    parser.add_argument("--workers", default="auto", help="number of pytest's workers; 0 runs in one process")
    parser.add_argument("--only", nargs="+", default=[""], metavar="TEXT", help="only bugs with one of these texts")
    parser.add_argument("--passing", action="store_true", help="measure a harmless edit of the core instead")
    options = parser.parse_args()

    update_clone()
    for name in ("recording", "no edit"):
        if run_changed(name, options.workers).failure:
            sys.exit("cannot measure: the tests fail without a mutation")
    if options.passing:
        run_edited(starting_with(Home.advance, "pass"), options.workers)
        return
    mutations = [Edit(each.bug, each.file, each.old, each.new) for each in MUTATIONS]
    random.Random(options.seed).shuffle(mutations)
    bugs = [starting_with(vote, "has_waited = True"), starting_with(Home.advance, "return"), *mutations]
    results: list[Result] = []
    try:
        results.extend(
            run_edited(bug, options.workers) for bug in bugs if any(text in bug.name for text in options.only)
        )
    finally:
        print_summary(results)


if __name__ == "__main__":
    main()
