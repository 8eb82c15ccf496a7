"""Random commands on random hosts merge, and none is lost in silence. ``command_sequences.oracle`` has the rules.

``GARY_TEST_SEEDS=3,14,100-199`` runs other seeds.
"""

from __future__ import annotations

import os
import traceback
from collections import Counter
from collections.abc import Sequence

import pytest

from tests.simulations.deploy.command_sequences.random_steps import RandomSteps

CI_SEEDS = (3, 14, 20, 23)
SOAK_SEEDS = range(2000)
BATCH_SIZE = 50


def batches() -> list[object]:
    if chosen := os.environ.get("GARY_TEST_SEEDS"):
        ranges = ((each, *each.partition("-")[::2]) for each in chosen.split(","))
        return [pytest.param(range(int(first), int(last or first) + 1), id=name) for name, first, last in ranges]
    every = (range(first, first + BATCH_SIZE) for first in SOAK_SEEDS[::BATCH_SIZE])
    soaked = (pytest.param(seeds, id=f"{seeds[0]}-{seeds[-1]}", marks=pytest.mark.soak) for seeds in every)
    return [pytest.param(CI_SEEDS, id="few", marks=pytest.mark.long), *soaked]


@pytest.mark.parametrize("seeds", batches())
def test_each_command_is_in_effect_or_replaced_or_reported(seeds: Sequence[int]) -> None:
    tally, reports = Counter[str](), dict[int, str]()
    for seed in seeds:
        commands = RandomSteps(seed)
        try:
            commands.run()
        except Exception as error:  # noqa: BLE001  # The other seeds must run too.
            text = "".join(traceback.format_exception(error, limit=0 if isinstance(error, AssertionError) else None))
            reports[seed] = f"{text}replay with: GARY_TEST_SEEDS={seed} python -m pytest {os.path.relpath(__file__)}"
        tally += commands.sequence.tally
    print(f"{len(reports)} of {len(seeds)} failed: {list(reports)}", dict(sorted(tally.items())))
    if reports:
        pytest.fail("\n\n".join(reports.values()), pytrace=False)
