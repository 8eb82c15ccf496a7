"""Small runs of the cluster growth and churn experiments, and tests that their checks detect exceeded limits."""

from dataclasses import replace

import pytest

from gossip import SwimConfig
from simulations import churn, growth
from simulations.churn import Churn, Traffic
from simulations.commands import run
from simulations.growth import Growth, PropagationTimes

SOON = PropagationTimes(2.0, 3.0, 3.5)
SMALL = Growth(100, 260.0, 4.0, SOON, SOON, SOON, 300.0)
LARGE = replace(SMALL, agents=10_000)
LATE = PropagationTimes(2.0, 12.0, 12.0)
TRAFFIC = Traffic(500.0, 400, 2000, 80_000)
HEALTHY = Churn(2000, 60, TRAFFIC, TRAFFIC, SOON, SOON, SOON, 0.2, 0.1, 0, 0)


@pytest.mark.long
def test_idle_traffic_does_not_grow_with_the_cluster_and_times_grow_as_its_logarithm() -> None:
    rows = [growth.grow(agents, 1) for agents in (60, 600)]
    assert growth.problems(rows) == []
    assert rows[1].idle_bytes == pytest.approx(rows[0].idle_bytes, rel=0.05)


@pytest.mark.long
def test_a_small_cluster_converges_under_constant_churn_with_little_traffic() -> None:
    result = churn.churn(40, duration_s=20, replaced_per_minute=0.3)
    assert (result.replaced, result.false_deaths, result.diverged) == (8, 0, 0)
    assert result.sent.mean < 900
    assert result.newcomer.all_s < 2.0


@pytest.mark.long
@pytest.mark.soak
def test_churn_costs_much_more_traffic_without_tell_lacking() -> None:
    costs = [
        churn.churn(150, duration_s=15, replaced_per_minute=0.2, config=SwimConfig(tell_lacking=tells)).sent.mean
        for tells in (True, False)
    ]
    assert costs[1] > 2 * costs[0]


@pytest.mark.parametrize(
    ("wrong", "word"),
    [
        (replace(LARGE, idle_bytes=320.0), "idle traffic"),
        (replace(LARGE, killed=LATE), "killed"),
        (replace(LARGE, silent=LATE), "silent"),
        (replace(LARGE, news=LATE), "new member"),
        (replace(LARGE, member_bytes=600.0), "of memory"),
    ],
)
def test_costs_that_grow_with_the_cluster_are_detected(wrong: Growth, word: str) -> None:
    assert growth.problems([SMALL, LARGE]) == []
    (problem,) = growth.problems([SMALL, wrong])
    assert word in problem


@pytest.mark.parametrize(
    ("wrong", "word"),
    [
        (replace(HEALTHY, sent=replace(TRAFFIC, mean=601.0)), "sent"),
        (replace(HEALTHY, received=replace(TRAFFIC, p99=4001)), "received"),
        (replace(HEALTHY, false_deaths=1), "declared dead"),
        (replace(HEALTHY, diverged=1), "member list"),
    ],
)
def test_a_cluster_overloaded_by_churn_is_detected(wrong: Churn, word: str) -> None:
    assert churn.problems(HEALTHY) == []
    (problem,) = churn.problems(wrong)
    assert word in problem


def test_the_tables_show_each_size_and_each_direction() -> None:
    assert "| 10,000 | 260 B/s |" in growth.table([SMALL, LARGE])
    assert "| sent | 500 |" in churn.table(HEALTHY)


@pytest.mark.parametrize("arguments", [["growth", "--agents", "5"], ["churn", "--agents", "10"]])
def test_experiments_with_too_few_agents_are_refused(arguments: list[str], capsys: pytest.CaptureFixture[str]) -> None:
    assert run(arguments) == 2
    assert capsys.readouterr().err
