"""Compute the summary statistics of simulation results, for both terminal and HTML reports."""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from simulations import units
from simulations.result import Result

HEADS: Final = ("run", "findings", "slots lost", "recovery: median", "p99", "max down", "sent/s")
"""The column headings for ``rows``."""
_QUANTILES: Final = {"median": 0.5, "p90": 0.9, "p99": 0.99}


@dataclass(frozen=True, slots=True)
class Figure:
    """A named statistic in a report, with its value formatted including the unit."""

    name: str
    value: str


def quantile(values: Sequence[float], share: float) -> float:
    """Return the nearest-rank quantile ``share`` (0 to 1) of ``values``, which must not be empty."""
    ordered = sorted(values)
    return ordered[min(len(ordered) - 1, max(0, -(-int(share * 1000) * len(ordered) // 1000) - 1))]


def headline(result: Result) -> str:
    """Return a one-line summary of whether the run passed its checks."""
    if not result.is_whole:
        return "Stopped before completion" + (f", with {_findings(result)}" if result.findings else "")
    return f"All {len(result.checks)} checks passed" if not result.findings else _findings(result)


def figures(result: Result) -> list[Figure]:
    """Return the summary statistics shown at the top of a run's report."""
    took = times_to_recover([result])
    never = len(result.recoveries) - len(took)
    found = [
        Figure("hosts, deployments, seed", f"{result.nodes}, {result.deployments}, {result.seed}"),
        Figure("simulated", f"{units.format_duration(result.simulated_s)}{_speed(result)}"),
        Figure("faults and commands", str(len(result.happenings))),
        Figure("replica outages", f"{len(result.recoveries)}{f', {never} never recovered' if never else ''}"),
    ]
    if took:
        values = ", ".join(units.format_duration(quantile(took, share)) for share in (0.5, 0.99, 1.0))
        found.append(Figure("recovery time: median, p99, max", values))
    lost = [sample.lost / sample.wanted for sample in result.samples if sample.wanted]
    if lost:
        found.append(Figure("most replicas down at once", f"{max(lost):.0%}"))
    if result.samples:
        converged = min(sample.converged for sample in result.samples)
        found.append(
            Figure(
                "agents with a correct member list: min, final", f"{converged:.0%}, {result.samples[-1].converged:.0%}"
            )
        )
        mean = sum(sample.bytes_mean for sample in result.samples) / len(result.samples)
        most = max(sample.bytes_max for sample in result.samples)
        found.append(Figure("sent per agent per second: mean, max", f"{units.size(mean)}, {units.size(most)}"))
        found.append(Figure("largest document", units.size(max(s.document_bytes_max for s in result.samples))))
    return found


def rows(results: Sequence[Result]) -> list[tuple[str, ...]]:
    """Return one table row per run of a sweep, labelled with its seed and the settings that differ between runs."""
    commands = [shlex.split(result.replay) for result in results]
    common = set(commands[0]).intersection(*commands) if commands else set()
    return [
        (
            " ".join(
                [
                    f"seed {result.seed}",
                    *(argument for argument in arguments if "=" in argument and argument not in common),
                ]
            ),
            *_row(result),
        )
        for result, arguments in zip(results, commands, strict=True)
    ]


def _row(result: Result) -> tuple[str, ...]:
    took = times_to_recover([result])
    lost = max((sample.lost / sample.wanted for sample in result.samples if sample.wanted), default=0.0)
    mean = sum(s.bytes_mean for s in result.samples) / max(1, len(result.samples))
    return (
        str(len(result.findings)) if result.is_whole else "stopped",
        str(len(result.recoveries)),
        units.format_duration(quantile(took, 0.5)) if took else "",
        units.format_duration(quantile(took, 0.99)) if took else "",
        f"{lost:.0%}",
        units.size(mean),
    )


def headline_of_all(results: Sequence[Result]) -> str:
    """Return a one-line summary of how many runs of a sweep passed."""
    if not results:
        return "no run has finished"
    bad = sum(not result.passed for result in results)
    return f"{bad} of {len(results)} runs failed" if bad else f"all {len(results)} runs passed"


def failures_first(results: Sequence[Result]) -> list[Result]:
    """Sort results with failed runs first, then by settings and seed."""
    return sorted(results, key=lambda r: (r.passed, r.replay.removesuffix(f" --seed {r.seed}"), r.seed))


def times_to_recover(results: Sequence[Result]) -> list[float]:
    """Return the duration in seconds of each replica outage, omitting replicas that never recovered."""
    return [r.took_s for result in results for r in result.recoveries if r.took_s is not None]


def marked_quantiles(values: Sequence[float]) -> dict[str, float]:
    """Return the median, p90 and p99 of durations in seconds, keyed by their labels in a plot."""
    found = {label: quantile(values, share) for label, share in _QUANTILES.items()}
    return {f"{label} {units.format_duration(value)}": value for label, value in found.items()}


def _findings(result: Result) -> str:
    count = len(result.findings)
    return f"{count} finding{'s' if count > 1 else ''}"


def _speed(result: Result) -> str:
    if not result.real_s:
        return ""
    whole_s = result.formed_s + result.simulated_s
    return f" in {units.format_duration(result.real_s)}, {units.speed(whole_s / result.real_s)}"
