"""No sequence of file edits, commands and host losses starts a service without its data."""

from __future__ import annotations

import pytest

from tests.simulations.marked_cluster import Simulated
from tests.volume_sequences import Sequence, run_random


@pytest.mark.soak
@pytest.mark.parametrize("seed", range(2000))
def test_random_sequences_keep_all_data(seed: int) -> None:
    run_random(lambda cluster_seed: Sequence(Simulated(cluster_seed)), seed)
