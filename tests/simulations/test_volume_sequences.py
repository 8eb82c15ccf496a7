"""No sequence of edits, commands, host losses and changes outside Gary starts a service without its data."""

from __future__ import annotations

import pytest

from tests.random_volume_steps import run_random
from tests.simulations.marked_cluster import Simulated
from tests.volume_oracle import MissingMarks
from tests.volume_restores import RestoreSequence

pytestmark = pytest.mark.long
SEEDS = [pytest.param(seed, marks=() if seed < 4 else pytest.mark.soak) for seed in range(2020)]


@pytest.mark.parametrize("seed", SEEDS, ids=lambda seed: f"part{seed % 4 + 1}-{seed}")
def test_a_random_sequence_keeps_all_data(seed: int) -> None:
    run_random(lambda cluster_seed: RestoreSequence(Simulated(cluster_seed)), seed)


@pytest.mark.soak
@pytest.mark.parametrize("release", ["0.16.0"], ids=lambda release: f"part1-{release}")
def test_random_sequences_find_that_a_release_starts_services_without_their_data(release: str) -> None:
    def failure(seed: int) -> type[Exception] | None:
        try:
            run_random(lambda cluster_seed: RestoreSequence(Simulated(cluster_seed, release)), seed)
        except AssertionError as error:
            return type(error)
        return None

    assert MissingMarks in map(failure, range(20))
