"""Summarize the Lifeguard experiment: tables and plots per protocol variant, and checks against the paper.

Numbers without a unit are counts. Latencies are seconds since an agent began to stall. Percentages are relative to
plain SWIM.
"""

from __future__ import annotations

import json
import math
from collections.abc import Callable, Iterable, Sequence
from dataclasses import asdict, dataclass
from typing import Final

from rich.table import Table

from simulations.gossip_cluster import Anomaly
from simulations.lifeguard import VARIANTS, Outcome, Trial

BASE: Final = "SWIM"
FULL_LIFEGUARD: Final = "Lifeguard"
PAPER: Final[dict[str, tuple[float, float]]] = {
    "SWIM": (1.0, 1.0),
    "LHA-Probe": (0.677, 0.329),
    "LHA-Suspicion": (0.030, 0.067),
    "Buddy System": (0.941, 0.446),
    "Lifeguard": (0.0153, 0.0189),
}
"""The paper's false positives (total, and at healthy members), relative to plain SWIM (section V-F)."""

Result = tuple[Trial, Outcome]


@dataclass(frozen=True, slots=True)
class Latency:
    """The median and 99th percentile of a latency in seconds, and the number of samples."""

    p50_s: float
    p99_s: float
    samples: int


@dataclass(frozen=True, slots=True)
class Row:
    """The results of one protocol variant. Latencies are None if they were not measured or no death was detected."""

    variant: str
    false_positives: int
    false_positives_at_healthy: int
    messages: int
    size_bytes: int
    detection: Latency | None
    dissemination: Latency | None


@dataclass(frozen=True, slots=True)
class Verdict:
    """An expected result, the measured value, and whether the expectation is met.

    ``is_measured`` is False if the trials gave nothing to compare. Such a claim neither holds nor is contradicted.
    """

    claim: str
    found: str
    holds: bool
    is_measured: bool = True


def rows(results: Sequence[Result]) -> list[Row]:
    """Return one result row per protocol variant, in the order of ``VARIANTS``."""
    return [
        _row(variant, [result for result in results if result[0].variant == variant]) for variant in _names(results)
    ]


def verdicts(results: Sequence[Result]) -> list[Verdict]:
    """Compare the results with the findings of the Lifeguard paper, as far as the trials that ran allow."""
    repeated = {row.variant: row for row in rows([result for result in results if result[0].interval_s])}
    once = {row.variant: row for row in rows([result for result in results if not result[0].interval_s])}
    found = [
        _at_most("false positives with all of Lifeguard", repeated, lambda row: row.false_positives, 0.05),
        _at_most("false positives at healthy members", repeated, lambda row: row.false_positives_at_healthy, 0.05),
        _ordering(repeated),
        _at_most("messages", repeated, lambda row: row.messages, 1.12),
        _at_most("median time to the first detection", once, _median_detection, 1.05),
        _at_most("median time until all know", once, _median_dissemination, 1.05),
    ]
    faster = "Lifeguard, alpha 4"
    if faster in once:
        found.append(_at_most("median time until all know, alpha 4", once, _median_dissemination, 0.85, faster))
    if faster in repeated:
        found.append(_at_most("false positives, alpha 4", repeated, lambda row: row.false_positives, 0.05, faster))
    return found


# JSON


def to_json(results: Sequence[Result]) -> str:
    """Serialize all trials and their outcomes as JSON, one trial per line."""
    lines = [json.dumps({**asdict(trial), "outcome": asdict(outcome)}) for trial, outcome in results]
    return '{"trials": [\n' + ",\n".join(lines) + "\n]}\n"


def from_json(text: str) -> list[Result]:
    """Parse trials and outcomes from the output of ``to_json``."""
    results: list[Result] = []
    for item in json.loads(text)["trials"]:
        outcome = item.pop("outcome")
        for name in ("detection_s", "dissemination_s"):
            outcome[name] = tuple(outcome[name])
        results.append((Trial(**{**item, "kind": Anomaly(item["kind"])}), Outcome(**outcome)))
    return results


# Tables and plots

ACCURACY: Final = ("variant", "FP", "of SWIM", "in the paper", "FP-", "of SWIM", "in the paper")
COST: Final = ("variant", "first knows: p50", "p99", "all know: p50", "p99", "messages", "bytes")


def tables(results: Sequence[Result]) -> list[Table]:
    """Return the accuracy table and the cost table for the terminal."""
    shown = []
    for headings, lines in ((ACCURACY, accuracy(results)), (COST, cost(results))):
        table = Table(*headings)
        for column in table.columns[1:]:
            column.justify = "right"
        for line in lines:
            table.add_row(*line)
        shown.append(table)
    return shown


def accuracy_markdown(results: Sequence[Result]) -> str:
    """Return a Markdown table of each variant's false positives."""
    return _markdown(ACCURACY, accuracy(results))


def cost_markdown(results: Sequence[Result]) -> str:
    """Return a Markdown table of each variant's latency and traffic."""
    return _markdown(COST, cost(results))


def accuracy(results: Sequence[Result]) -> list[list[str]]:
    """Return the rows of the accuracy table, for the variants that were run with repeated stalls."""
    table = [row for row in rows(results) if row.messages]
    base = next(row for row in table if row.variant == BASE)
    lines = []
    for row in table:
        paper = [f"{share:.1%}" for share in PAPER.get(row.variant, ())] or ["", ""]
        healthy = _percent(row.false_positives_at_healthy, base.false_positives_at_healthy)
        everywhere = [str(row.false_positives), _percent(row.false_positives, base.false_positives), paper[0]]
        lines.append([row.variant, *everywhere, str(row.false_positives_at_healthy), healthy, paper[1]])
    return lines


def cost(results: Sequence[Result]) -> list[list[str]]:
    """Return the rows of the cost table: latency and traffic per variant."""
    table = rows(results)
    base = next(row for row in table if row.variant == BASE)
    lines = []
    for row in table:
        cells = [row.variant]
        for latency in (row.detection, row.dissemination):
            cells += [f"{latency.p50_s:.1f} s", f"{latency.p99_s:.1f} s"] if latency else ["", ""]
        if row.messages:
            cells += [_percent(row.messages, base.messages), _percent(row.size_bytes, base.size_bytes)]
        else:
            cells += ["", ""]
        lines.append(cells)
    return lines


def plots(results: Sequence[Result]) -> dict[str, str]:
    """Return SVG plots of false positives and messages against the number of stalling agents, keyed by file name."""
    from simulations.plots import lines  # Needs the optional matplotlib.

    def by_count(figure: Callable[[Outcome], float]) -> dict[str, list[tuple[float, float]]]:
        trials = [result for result in results if result[0].interval_s]
        counts = sorted({trial.anomalous for trial, _ in trials})
        return {
            variant: [
                (count, sum(figure(o) for t, o in trials if (t.variant, t.anomalous) == (variant, count)))
                for count in counts
            ]
            for variant in _names(trials)
        }

    anomalous = "anomalous agents"
    return {
        "lifeguard-false-positives.svg": lines(
            by_count(lambda outcome: outcome.false_positives),
            title="Healthy members declared dead",
            x=anomalous,
            y="false positives",
            logarithmic=True,
        ),
        "lifeguard-messages.svg": lines(
            by_count(lambda outcome: outcome.messages / outcome.simulated_s),
            title="Messages of all agents, summed over all trials",
            x=anomalous,
            y="messages per second",
        ),
    }


def _names(results: Iterable[Result]) -> list[str]:
    present = {trial.variant for trial, _ in results}
    return [variant for variant in VARIANTS if variant in present]


def _row(variant: str, results: Sequence[Result]) -> Row:
    repeated = [outcome for trial, outcome in results if trial.interval_s]
    once = [outcome for trial, outcome in results if not trial.interval_s]
    return Row(
        variant,
        sum(outcome.false_positives for outcome in repeated),
        sum(outcome.false_positives_at_healthy for outcome in repeated),
        sum(outcome.messages for outcome in repeated),
        sum(outcome.size_bytes for outcome in repeated),
        _latency([after_s for outcome in once for after_s in outcome.detection_s]),
        _latency([after_s for outcome in once for after_s in outcome.dissemination_s]),
    )


def _latency(samples_s: list[float]) -> Latency | None:
    samples_s.sort()
    return Latency(percentile(samples_s, 50), percentile(samples_s, 99), len(samples_s)) if samples_s else None


def percentile(ordered: Sequence[float], percent: int) -> float:
    """Return the nearest-rank percentile of ``ordered``, which must be sorted and not empty."""
    return ordered[max(0, math.ceil(len(ordered) * percent / 100) - 1)]


def _median_detection(row: Row) -> float:
    return row.detection.p50_s if row.detection else math.inf


def _median_dissemination(row: Row) -> float:
    return row.dissemination.p50_s if row.dissemination else math.inf


def _at_most(
    what: str, by_variant: dict[str, Row], figure: Callable[[Row], float], share: float, variant: str = FULL_LIFEGUARD
) -> Verdict:
    claim = f"{what}: at most {share:.0%} of SWIM's"
    if not by_variant.keys() >= {variant, BASE}:
        return Verdict(claim, "no trials", holds=False, is_measured=False)
    ours, theirs = figure(by_variant[variant]), figure(by_variant[BASE])
    if math.isinf(theirs):
        return Verdict(claim, "never with SWIM", holds=False, is_measured=False)
    if ours == theirs == 0:
        return Verdict(claim, "0 of 0", holds=False, is_measured=False)
    return Verdict(claim, "never" if math.isinf(ours) else _percent(ours, theirs), ours <= share * theirs)


def _ordering(by_variant: dict[str, Row]) -> Verdict:
    claim = "false positives: LHA-Suspicion far below LHA-Probe, and LHA-Probe < Buddy System < SWIM"
    names = ("LHA-Suspicion", "LHA-Probe", "Buddy System", "SWIM")
    if not by_variant.keys() >= set(names):
        return Verdict(claim, "no trials", holds=False, is_measured=False)
    suspicion, probe, buddy, plain = counts = [by_variant[name].false_positives for name in names]
    return Verdict(claim, ", ".join(map(str, counts)), suspicion * 3 < probe < buddy < plain, is_measured=any(counts))


def _percent(part: float, whole: float) -> str:
    return f"{part / whole:.1%}" if whole else f"{part:g} of 0"


def _markdown(headings: Sequence[str], lines: Iterable[Sequence[str]]) -> str:
    ruled = [list(headings), ["---"] + ["---:"] * (len(headings) - 1), *(list(line) for line in lines)]
    return "\n".join(f"| {' | '.join(line)} |" for line in ruled) + "\n"
