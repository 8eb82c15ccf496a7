"""Tests for the Lifeguard experiment, at a size that takes seconds, and for the report on its results."""

from __future__ import annotations

import os
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest

from simulations import commands
from simulations.lifeguard import GRIDS, VARIANTS, Outcome, Trial, run
from simulations.lifeguard_report import from_json, percentile, plots, rows, to_json, verdicts
from simulations.plots import lines

INTERNALS = Path(__file__).parents[3] / "docs" / "internals"
NOTHING = Outcome(0, 0, (), (), 1000, 100_000, 120.0)
FALSE_POSITIVES = {"SWIM": 1000, "LHA-Probe": 677, "LHA-Suspicion": 30, "Buddy System": 941, "Lifeguard": 15}


def paper_results() -> list[tuple[Trial, Outcome]]:
    repeated = [
        (
            Trial(variant, 8, 16.0, 1.0, 1),
            replace(NOTHING, false_positives=count, false_positives_at_healthy=count // 10),
        )
        for variant, count in FALSE_POSITIVES.items()
    ]
    once = [
        (Trial(variant, 4, 32.0, 0.0, 1), replace(NOTHING, detection_s=(after_s,), dissemination_s=(after_s + 0.5,)))
        for variant, after_s in (("SWIM", 10.0), ("Lifeguard", 10.2))
    ]
    return repeated + once


@pytest.mark.soak
def test_the_smoke_run_shows_the_benefit_of_each_lifeguard_component() -> None:
    found = {
        row.variant: row
        for row in rows(from_json(_python_output("-m", "simulations", "lifeguard", "--smoke", "--json")))
    }
    plain, probe, suspicion, buddy, complete = (found[name].false_positives for name in FALSE_POSITIVES)
    # With one run of each, it is random whether LHA-Probe or the Buddy System prevents more false positives.
    assert suspicion * 3 < min(probe, buddy) <= max(probe, buddy) < plain
    assert complete <= 0.05 * plain
    medians = [found[name].dissemination for name in ("SWIM", "Lifeguard", "Lifeguard, alpha 4")]
    swim_s, lifeguard_s, faster_s = (latency.p50_s for latency in medians if latency is not None)
    assert lifeguard_s <= 1.05 * swim_s
    assert faster_s <= 0.86 * swim_s


def test_a_trial_is_the_same_whatever_the_hash_seed() -> None:
    program = "from simulations.lifeguard import Trial, run; print(run(Trial('Lifeguard', 4, 4.0, 0.0, 1, agents=16)))"
    first, second = (_python_output("-c", program, hash_seed=seed) for seed in ("1", "4711"))
    assert first == second != ""


def _python_output(*arguments: str, hash_seed: str = "1") -> str:
    """Run Python with ``arguments`` and return its output."""
    environment = {**os.environ, "PYTHONHASHSEED": hash_seed}
    command = [sys.executable, *arguments]
    return subprocess.run(command, env=environment, capture_output=True, text=True, timeout=240, check=True).stdout


def test_a_different_seed_gives_a_different_run() -> None:
    trial = Trial("SWIM", 4, 4.0, 0.0, 1, agents=8)
    assert run(trial) == run(trial)
    assert run(trial) != run(replace(trial, seed=2))


def test_the_variants_differ_only_in_lifeguard_components() -> None:
    plain, complete = VARIANTS["SWIM"], VARIANTS["Lifeguard"]
    probe, suspicion = VARIANTS["LHA-Probe"], VARIANTS["LHA-Suspicion"]
    assert replace(probe, awareness_max=0) == replace(VARIANTS["Buddy System"], buddy=False) == plain
    assert replace(suspicion, suspicion_confirmations=0, suspicion_max_factor=1.0) == plain
    assert replace(complete, awareness_max=0, buddy=False) == suspicion


def test_all_trials_of_a_grid_are_unique_and_use_a_known_variant() -> None:
    for grid in GRIDS.values():
        trials = grid.trials()
        assert len(set(trials)) == len(trials)
        assert {trial.variant for trial in trials} <= set(VARIANTS)


def test_results_survive_a_json_round_trip() -> None:
    results = paper_results()
    assert from_json(to_json(results)) == results


def test_the_results_of_the_paper_pass_all_criteria() -> None:
    assert [verdict for verdict in verdicts(paper_results()) if not verdict.holds] == []


@pytest.mark.parametrize(
    ("variant", "change"),
    [
        ("Lifeguard", {"false_positives": 51}),
        ("Lifeguard", {"false_positives_at_healthy": 6}),
        ("Lifeguard", {"messages": 1121}),
        ("Buddy System", {"false_positives": 1001}),
        ("LHA-Suspicion", {"false_positives": 300}),
    ],
)
def test_each_measurement_can_fail_a_criterion(variant: str, change: dict[str, int]) -> None:
    results = [
        (trial, replace(outcome, **change) if trial.variant == variant and trial.interval_s else outcome)  # type: ignore[arg-type]
        for trial, outcome in paper_results()
    ]
    assert len([verdict for verdict in verdicts(results) if not verdict.holds]) == 1


def test_slower_detection_fails_a_criterion() -> None:
    results = [
        (
            trial,
            replace(outcome, detection_s=(10.6,)) if trial.variant == "Lifeguard" and outcome.detection_s else outcome,
        )
        for trial, outcome in paper_results()
    ]
    assert [verdict.found for verdict in verdicts(results) if not verdict.holds] == ["106.0%"]


@pytest.mark.parametrize(
    ("variants", "change", "unmeasured", "failed"),
    [
        (VARIANTS, {"false_positives_at_healthy": 0}, 1, 0),
        (VARIANTS, {"false_positives": 0}, 2, 0),
        (VARIANTS, {"detection_s": (), "dissemination_s": ()}, 2, 0),
        (["SWIM"], {"dissemination_s": ()}, 1, 0),
        (["SWIM"], {"false_positives_at_healthy": 0}, 0, 1),
        (["Lifeguard"], {"dissemination_s": ()}, 0, 1),
        (["Lifeguard"], {"detection_s": (), "dissemination_s": ()}, 0, 2),
    ],
)
def test_a_criterion_with_nothing_to_compare_is_not_met(
    variants: list[str],
    change: dict[str, object],
    unmeasured: int,
    failed: int,
    tmp_path: Path,
    capsys: pytest.CaptureFixture[str],
) -> None:
    results = [
        (trial, replace(outcome, **change) if trial.variant in variants else outcome)
        for trial, outcome in paper_results()
    ]
    expected = [len(verdicts(paper_results())) - unmeasured - failed, unmeasured, failed]

    (tmp_path / "results.json").write_text(to_json(results))
    assert commands.run(["lifeguard", "--from", str(tmp_path / "results.json")]) == (1 if failed else 0)
    output = capsys.readouterr().out
    assert [output.count(f"\n{word}  ") for word in ("holds", "unknown", "fails")] == expected


@pytest.mark.parametrize(
    ("variant", "is_repeated", "unmeasured"),
    [("Lifeguard", True, 3), ("Lifeguard", False, 2), ("LHA-Suspicion", True, 1)],
)
def test_a_criterion_whose_trials_did_not_run_is_not_met(variant: str, is_repeated: bool, unmeasured: int) -> None:
    results = [
        (trial, outcome)
        for trial, outcome in paper_results()
        if (trial.variant, bool(trial.interval_s)) != (variant, is_repeated)
    ]
    assert [verdict.is_measured for verdict in verdicts(results) if not verdict.holds] == [False] * unmeasured


def test_latencies_come_from_single_anomalies_and_counts_from_repeated_ones() -> None:
    complete = next(row for row in rows(paper_results()) if row.variant == "Lifeguard")
    assert complete.detection is not None
    assert (complete.detection.p50_s, complete.detection.samples) == (10.2, 1)
    assert complete.messages == 1000


def test_a_percentile_is_one_of_the_samples() -> None:
    assert percentile([1.0], 50) == percentile([1.0], 99) == 1.0
    assert percentile([1.0, 2.0, 3.0, 4.0], 50) == 2.0
    assert percentile([float(sample) for sample in range(1, 101)], 99) == 99.0


@pytest.mark.long
def test_a_plot_is_reproducible_and_contains_no_date() -> None:
    series = {"SWIM": [(1.0, 0.0), (8.0, 40.0)], "Lifeguard": [(1.0, 0.0), (8.0, 1.0)]}
    plotted = [lines(series, title="t", x="x", y="y", logarithmic=True) for _ in range(2)]
    assert plotted[0] == plotted[1]
    assert "SWIM" in plotted[0]
    assert "<dc:date>" not in plotted[0]


@pytest.mark.long
def test_the_plots_in_the_docs_match_the_stored_results() -> None:
    results = from_json((INTERNALS / "lifeguard.json").read_text(encoding="utf-8"))
    for name, svg in plots(results).items():
        assert (INTERNALS / name).read_text(encoding="utf-8") == svg, "make docs"
