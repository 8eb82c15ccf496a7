"""Which failures decide the exit code of ``python -m simulations seeds``."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from simulations.commands import run, seeds
from simulations.result import Finding, Result
from simulations.scenarios.library import Overrides


@pytest.mark.parametrize(
    ("failing_run", "options", "exit_code"),
    [
        pytest.param(None, ["--strict"], 0, id="none fails"),
        pytest.param(1, [], 1, id="fixed"),
        pytest.param(2, [], 0, id="fresh"),
        pytest.param(2, ["--strict"], 1, id="fresh and strict"),
        pytest.param(2, ["--strict", "--replicated"], 1, id="fresh, strict and replicated"),
    ],
)
def test_a_failing_seed_is_printed_and_fails_the_command_if_it_is_fixed_or_strict(
    failing_run: int | None,
    options: list[str],
    exit_code: int,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    played = []

    def play(changes: Overrides, scenario: str) -> Result:
        played.append(changes.seed)
        findings = [Finding("scope", 1.0, "a leak")] if len(played) == failing_run else []
        return Result(
            scenario=scenario,
            about="",
            seed=changes.seed,
            nodes=1,
            deployments=1,
            version="0",
            replay="again",
            findings=findings,
        )

    monkeypatch.setattr(seeds, "run_all", lambda play, trials, workers: list(map(play, trials)))
    monkeypatch.setattr(seeds, "play", play)
    # Each run takes one second, so a passing batch of fresh seeds follows the first.
    monkeypatch.setattr(seeds, "time", SimpleNamespace(monotonic=lambda: len(played)))
    assert run(["seeds", "--fixed", "1", "--fresh", f"{2 * seeds.BATCH}s", *options]) == exit_code
    assert len(set(played)) == 1 + 2 * seeds.BATCH
    assert ("scope: a leak\n  replay: again\n" in capsys.readouterr().out) == (failing_run is not None)


def test_an_endless_loop_fails_its_seed_with_a_replay_command(monkeypatch):
    monkeypatch.setattr(seeds, "CPU_S_PER_HOST_MAX", 0.05)
    monkeypatch.setattr(seeds.Run, "steps", lambda run: iter(float, None))
    result = seeds.play(seeds.replicated_data(1), seeds.REPLICATED_DATA)
    assert "has not ended after 0.05 s" in result.findings[0].said
    assert "--seed 1" in result.replay
