"""Presents verdicts as lines of progress and as a Markdown table."""

from __future__ import annotations

import statistics
import time
from collections.abc import Sequence

from tests.chaos.judge import Verdict
from tests.chaos.recording import PAGES, STORES, Step

_HEADER = (
    "Fault",
    "System",
    "Passed",
    "Stateless",
    "Replicated",
    "Lost writes",
    "Stale reads",
    "False whole",
    "Exempt",
)
_CAPTION = """Outages are in seconds: median / longest. ">" means that only the repair ended one.
"False whole" is the longest time in seconds. "Exempt" counts failed requests to hosts that could not serve."""


def title(step: Step) -> str:
    return f"{step.fault}:{step.target} on {'+'.join(step.hosts)}"


def progress(verdict: Verdict) -> str:
    """Describe one step, with a line for each failure. The time is that of the fault, in UTC as in the agents' logs."""
    step = verdict.step
    outages = ", ".join(f"{route} {took_s:.1f} s" for route, took_s in verdict.outages_s.items() if took_s)
    line = (
        f"{time.strftime('%H:%M:%S', time.gmtime(step.injected_at))} {'FAILED' if verdict.failures else 'passed'} "
        f"{title(step)} in {step.ended_at - step.began_at:.0f} s at load {step.load:.0f}; outage: {outages or 'none'}"
    )
    return "\n    ".join([line, *verdict.failures])


def table(verdicts: Sequence[tuple[str, Verdict]]) -> str:
    """Return a row for each fault and system, and each system's total. ``verdicts`` come with their system's name."""
    faults: dict[tuple[str, str], list[Verdict]] = {}
    totals: dict[tuple[str, str], list[Verdict]] = {}
    for system, verdict in verdicts:
        faults.setdefault((verdict.step.fault, system), []).append(verdict)
        totals.setdefault(("all", system), []).append(verdict)
    rows = [_HEADER, *((*key, *_figures(groups[key])) for groups in (faults, totals) for key in sorted(groups))]
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    rows.insert(1, tuple("-" * width for width in widths))
    return "\n".join([*(f"| {' | '.join(map(str.ljust, row, widths))} |" for row in rows), "", _CAPTION])


def _figures(verdicts: Sequence[Verdict]) -> list[str]:
    has_data = any(each.step.stored for each in verdicts)
    return [
        f"{sum(not each.failures for each in verdicts)} of {len(verdicts)}",
        _outages(verdicts, {PAGES}),
        _outages(verdicts, set(STORES)),
        str(sum(each.lost_writes for each in verdicts)) if has_data else "",
        str(sum(each.stale_reads for each in verdicts)) if has_data else "",
        f"{max(each.false_whole_s for each in verdicts):g}",
        str(sum(each.exempt_failures for each in verdicts)),
    ]


def _outages(verdicts: Sequence[Verdict], routes: set[str]) -> str:
    by_step = [[took_s for route, took_s in each.outages_s.items() if route in routes] for each in verdicts]
    outages_s = [max(each) for each in by_step if each]
    if not outages_s:
        return ""
    sign = ">" if any(routes.intersection(each.step.unrecovered) for each in verdicts) else ""
    median = f"{statistics.median(outages_s):.1f} / " if len(outages_s) > 1 else ""
    return f"{median}{sign}{max(outages_s):.1f}"
