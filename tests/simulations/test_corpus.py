"""Replay the scenarios in ``simulations/corpus``. Each once failed, and its folder says whose fault that was."""

from dataclasses import replace
from pathlib import Path

import pytest

import simulations
from simulations.commands.run_scenario import PLAIN
from simulations.run import Run
from simulations.scenarios.library import Source, find
from tests.simulations.found_seeds import SEARCHES, scenario_file

ROOT = Path(simulations.__file__).parent / "corpus"
CORPUS = sorted(file.relative_to(ROOT) for file in ROOT.rglob("*") if file.is_file())
AT_FAULT = ("gary", "checker")
each_file = pytest.mark.parametrize("file", CORPUS, ids=lambda file: str(file.with_suffix("")))


@each_file
def test_a_scenario_says_who_was_at_fault_and_keeps_its_kinds_of_faults(file: Path) -> None:
    assert str(file.parent) in AT_FAULT, f"move {file} into one of the folders {AT_FAULT}"
    scenario = find(str(ROOT / file)).read()
    assert scenario.chance.kinds or not scenario.chance.for_s, "list the kinds of random faults in [chance.kinds]"


@pytest.mark.long
@each_file
def test_a_scenario_that_once_failed_passes(file: Path) -> None:
    assert Run(find(str(ROOT / file)).read()).run_to_completion().findings == []


@pytest.mark.parametrize("search", SEARCHES)
def test_a_printed_seed_is_the_scenario_that_ran(search: str) -> None:
    for seed in range(1, 15):
        printed = Source("seed.toml", scenario_file(search, seed)).read()
        overrides = SEARCHES[search](seed)
        ran = overrides.apply(PLAIN if overrides.chance else find(search))
        assert printed == replace(ran, name="seed", chance=replace(ran.chance, kinds=printed.chance.kinds))


@pytest.mark.long
def test_a_printed_seed_has_the_same_random_faults() -> None:
    printed = Source("seed.toml", scenario_file("replicated-data", 3)).read()
    ran = SEARCHES["replicated-data"](3).apply(find("replicated-data"))
    ours, theirs = (Run(scenario, until_s=60.0).run_to_completion().happenings for scenario in (printed, ran))
    assert len(ours) > 5
    assert ours == theirs
