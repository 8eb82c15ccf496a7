"""Random faults break no rule, with fixed seeds and with fresh ones."""

import random

import pytest

from simulations.commands.seeds import play
from tests.simulations.found_seeds import SEARCHES

pytestmark = pytest.mark.soak
each_search = pytest.mark.parametrize("search", SEARCHES)


def check(search: str, seed: int) -> None:
    result = play(SEARCHES[search](seed), search)
    assert result.passed, "\n".join(
        [
            *(f"at {finding.at_s:.1f} s, {finding.check}: {finding.said}" for finding in result.findings[:5]),
            f"Replay it: {result.replay}",
            f"Print it for simulations/corpus: python -m tests.simulations.found_seeds {search} {seed}",
        ]
    )


@pytest.mark.parametrize("seed", range(1, 21))
@each_search
def test_a_fixed_seed_has_no_findings(search: str, seed: int) -> None:
    check(search, seed)


@pytest.mark.parametrize("attempt", range(10))
@each_search
def test_a_fresh_seed_has_no_findings(search: str, attempt: int) -> None:
    check(search, random.SystemRandom().randrange(10**6, 10**9))
