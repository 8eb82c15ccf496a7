"""Replay a seed that once found a bug. One more kind of fault would change all of its random choices."""

from dataclasses import replace

from simulations.faults.catalogue import KINDS
from simulations.result import Result
from simulations.run import Run
from simulations.scenarios.library import Overrides, find


def replay(name: str, seed: int, sets: tuple[tuple[str, str], ...], *, without: set[str]) -> Result:
    """Run the scenario ``name`` without the kinds of faults that it has gained since."""
    return prepare(name, seed, sets, without=without).run_to_completion()


def prepare(name: str, seed: int, sets: tuple[tuple[str, str], ...], *, without: set[str]) -> Run:
    """Return the run of ``replay`` before its start, for a test that looks at more than the result."""
    scenario = Overrides(seed=seed, sets=sets).apply(find(name))
    usual = {key: kind.weight for key, kind in KINDS.items() if not (kind.needs_images or kind.needs_replication)}
    kinds = {key: weight for key, weight in (scenario.chance.kinds or usual).items() if key not in without}
    return Run(replace(scenario, chance=replace(scenario.chance, kinds=kinds)))
