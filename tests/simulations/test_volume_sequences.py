"""No sequence of file edits, commands and host losses starts a service without its data."""

from __future__ import annotations

import pytest

from tests.simulations.marked_cluster import Simulated
from tests.volume_sequences import MissingMarks, Sequence, run_random

pytestmark = pytest.mark.long
SEEDS = [pytest.param(seed, marks=() if seed < 20 else pytest.mark.soak) for seed in range(2020)]


@pytest.mark.parametrize("seed", SEEDS, ids=lambda seed: f"part{seed % 4 + 1}-{seed}")
def test_a_random_sequence_keeps_all_data(seed: int) -> None:
    run_random(lambda cluster_seed: Sequence(Simulated(cluster_seed)), seed)


@pytest.mark.parametrize("seed", [509, 1401], ids=lambda seed: f"part1-{seed}")
def test_random_sequences_find_that_gary_0_14_starts_empty_after_a_failover_and_a_removal(seed: int) -> None:
    with pytest.raises(MissingMarks, match=r"(?s)has no data.*power_off.*remove.*File\('off'"):
        run_random(lambda cluster_seed: Sequence(Simulated(cluster_seed, "0.14.0")), seed)
