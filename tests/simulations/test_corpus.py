"""Replay the regression scenarios in ``simulations/corpus``."""

from pathlib import Path

import pytest

import simulations
from simulations.run import Run
from simulations.scenarios.library import Overrides, find
from tests.simulations.support import SEEDS

pytestmark = pytest.mark.long
CORPUS = sorted((Path(simulations.__file__).parent / "corpus").glob("*.toml"))


@pytest.mark.every_case
@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("file", CORPUS, ids=lambda file: file.stem)
def test_regression_scenarios_pass(file: Path, seed: int) -> None:
    run = Run(Overrides(seed=seed).apply(find(str(file))))
    for _ in run.steps():
        pass
    assert [finding.said for finding in run.report().findings] == []
