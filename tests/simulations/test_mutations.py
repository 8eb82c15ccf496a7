"""The simulator's checkers find real bugs: each deliberate bug in ``mutations.py`` is reported by its check."""

import json
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from simulations.run import Run
from simulations.scenarios.library import Source
from tests.simulations.mutations import MUTATIONS, SCENARIOS, Mutation
from tests.simulations.support import long

ROOT = Path(__file__).parents[2]
PRODUCT = ("gary", "gossip", "crdt")
PACKAGES = (*PRODUCT, "simulations")
TIMEOUT_S = 300
SLOW_SCENARIOS = ("disks-fail", "disk-full-for-long")

# The run ends at the check's first finding, because some bugs keep the agents busy for as long as it lasts.
RUN_UNTIL_REPORTED = """
import importlib, json, sys

from simulations.run import Run
from simulations.scenarios.library import Source

scenario, check, *packages = sys.argv[1:]
run = Run(Source("mutation.toml", scenario).read())
for _ in run.steps():
    if any(finding.check == check for finding in run.checkers.findings):
        break
imported = [importlib.import_module(package).__path__[0] for package in packages]
print(json.dumps({"imported": imported, "checks": sorted({finding.check for finding in run.report().findings})}))
"""

each_mutation = pytest.mark.parametrize("mutation", MUTATIONS, ids=lambda mutation: f"{mutation.check}: {mutation.bug}")


def run_of(scenario: str) -> Run:
    return Run(Source(f"{scenario}.toml", SCENARIOS[scenario]).read())


def mutated_source(mutation: Mutation) -> str:
    return (ROOT / mutation.file).read_text(encoding="utf-8").replace(mutation.old, mutation.new)


def test_every_checker_has_a_mutation() -> None:
    checks = {checker.name for checker in run_of("tunnel-blocked").checkers.all}
    assert {mutation.check for mutation in MUTATIONS} == checks


def test_every_scenario_is_valid_and_used() -> None:
    assert {mutation.scenario for mutation in MUTATIONS} == SCENARIOS.keys()
    for name, text in SCENARIOS.items():
        Source(f"{name}.toml", text).read()


@each_mutation
def test_a_mutation_changes_exactly_one_place_in_the_product(mutation: Mutation) -> None:
    assert Path(mutation.file).parts[0] in PRODUCT
    count = (ROOT / mutation.file).read_text(encoding="utf-8").count(mutation.old)
    assert count == 1, f"update mutations.py: {mutation.old!r} must occur exactly once in {mutation.file}"
    compile(mutated_source(mutation), mutation.file, "exec")


@pytest.mark.parametrize("scenario", [long(name) if name in SLOW_SCENARIOS else name for name in SCENARIOS])
def test_a_scenario_has_no_findings_without_a_mutation(scenario: str) -> None:
    """As a quick test, this lets ``make changed`` catch bugs like those in ``mutations.py``."""
    assert run_of(scenario).run_to_completion().findings == []


@pytest.mark.soak
@each_mutation
def test_a_mutation_is_reported_by_its_check(mutation: Mutation, tmp_path: Path) -> None:
    for package in PACKAGES:
        shutil.copytree(ROOT / package, tmp_path / package)
    mutated = tmp_path / mutation.file
    mutated.write_text(mutated_source(mutation), encoding="utf-8")
    shutil.rmtree(mutated.parent / "__pycache__", ignore_errors=True)

    # With -c, Python imports from the working directory before the installed packages.
    command = [sys.executable, "-c", RUN_UNTIL_REPORTED, SCENARIOS[mutation.scenario], mutation.check, *PACKAGES]
    output = subprocess.run(command, cwd=tmp_path, stdout=subprocess.PIPE, timeout=TIMEOUT_S, check=True).stdout
    result = json.loads(output)

    assert result["imported"] == [str(tmp_path / package) for package in PACKAGES]
    assert mutation.check in result["checks"]
