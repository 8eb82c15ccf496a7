"""No sequence of file edits, commands and host losses starts a service without its data."""

from __future__ import annotations

import re

import pytest

from tests.random_volume_steps import run_random
from tests.simulations.marked_cluster import Simulated
from tests.volume_habits import UserSequence
from tests.volume_oracle import MissingMarks

pytestmark = pytest.mark.long
SEEDS = [pytest.param(seed, marks=() if seed < 4 else pytest.mark.soak) for seed in range(2020)]


@pytest.mark.parametrize("seed", SEEDS, ids=lambda seed: f"part{seed % 4 + 1}-{seed}")
def test_a_random_sequence_keeps_all_data(seed: int) -> None:
    run_random(lambda cluster_seed: UserSequence(Simulated(cluster_seed)), seed)


@pytest.mark.soak
@pytest.mark.parametrize(
    ("seed", "steps"),
    [
        pytest.param(263, "deploy settle deploy wait", id="part1-a volume changes its service"),
        pytest.param(509, "deploy settle power_off wait remove wait boot wait deploy settle", id="part1-a redeploy"),
    ],
)
def test_random_sequences_find_that_gary_0_14_starts_services_empty(seed: int, steps: str) -> None:
    """The result also depends on the hosts' IDs, so the sequence runs on several clusters."""

    def steps_to_failure(cluster_seed: int) -> list[str]:
        try:
            run_random(lambda _: UserSequence(Simulated(cluster_seed, "0.14.0")), seed)
        except MissingMarks as error:
            return re.findall(r"it\.(\w+)\(", error.__notes__[0]) if "has no data" in str(error) else []
        return []

    assert steps.split() in map(steps_to_failure, range(1, 20))
