"""No sequence of edits, commands, host losses and changes outside Gary starts a service without its data."""

from __future__ import annotations

import pytest

from tests.random_volume_steps import run_random
from tests.simulations.marked_cluster import Simulated
from tests.volume_restores import RestoreSequence

pytestmark = pytest.mark.long
SEEDS = [pytest.param(seed, marks=() if seed < 4 else pytest.mark.soak) for seed in range(300)]


@pytest.mark.parametrize("seed", SEEDS)
def test_a_random_sequence_keeps_all_data(seed: int) -> None:
    run_random(lambda cluster_seed: RestoreSequence(Simulated(cluster_seed)), seed)
