"""Presents verdicts as lines of progress and as a Markdown table."""

from __future__ import annotations

import statistics
import time
from collections.abc import Sequence

from tests.chaos.judge import Verdict
from tests.chaos.recording import PAGES, Step

CONTROL = "Control"
_HEADER = (
    "Fault",
    "System",
    "Passed",
    "Stateless",
    "Replicated",
    "Served after",
    "Restarts",
    "Lost writes",
    "Stale reads",
    "False whole",
    "Exempt",
)
_CAPTION = """Outages are in seconds: median / longest. ">" means that only the repair ended one.
"False whole" is the longest time in seconds. "Exempt" counts failed requests to hosts that could not serve.
"Served after" is the longest time from the end of a fault until all routes were served. "Restarts" counts databases.
"Control" is the application under Docker Compose on the database's home."""


def title(step: Step) -> str:
    return f"{step.fault}:{step.target} on {'+'.join(step.hosts)}"


def progress(verdict: Verdict) -> str:
    """Describe one step, with a line for each failure. The time is that of the fault, in UTC as in the agents' logs."""
    step = verdict.step
    line = (
        f"{time.strftime('%H:%M:%S', time.gmtime(step.injected_at))} {'FAILED' if verdict.failures else 'passed'} "
        f"{title(step)} in {step.ended_at - step.began_at:.0f} s at load {step.load:.0f}; {_summary(verdict)}"
    )
    if verdict.control:
        line += f"\n    control: {_summary(verdict.control)}"
    return "\n    ".join([line, *verdict.failures])


def _summary(verdict: Verdict) -> str:
    outages = ", ".join(f"{route} {took_s:.1f} s" for route, took_s in verdict.outages_s.items() if took_s)
    parts = [f"outage: {outages or 'none'}"]
    if verdict.served_after_s:
        parts.append(f"served {max(verdict.served_after_s.values()):.1f} s after the fault")
    parts += [f"reset {where} after {took_s:.1f} s" for where, took_s in sorted(verdict.resets_s.items())]
    if verdict.latencies_s:
        idle_s, copying_s = verdict.latencies_s
        parts.append(f"95th percentile {idle_s * 1000:.0f} ms idle and {copying_s * 1000:.0f} ms while copying")
    return "; ".join(parts)


def table(verdicts: Sequence[tuple[str, Verdict]]) -> str:
    """Return a row for each fault and system, and each system's total. ``verdicts`` come with their system's name."""
    faults: dict[tuple[str, str], list[Verdict]] = {}
    totals: dict[tuple[str, str], list[Verdict]] = {}
    for system, verdict in verdicts:
        faults.setdefault((verdict.step.fault, system), []).append(verdict)
        totals.setdefault(("all", system), []).append(verdict)
        if verdict.control:
            faults.setdefault((verdict.step.fault, CONTROL), []).append(verdict.control)
    rows = [_HEADER, *((*key, *_figures(groups[key], key[1])) for groups in (faults, totals) for key in sorted(groups))]
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    rows.insert(1, tuple("-" * width for width in widths))
    return "\n".join([*(f"| {' | '.join(map(str.ljust, row, widths))} |" for row in rows), "", _CAPTION])


def _figures(verdicts: Sequence[Verdict], system: str) -> list[str]:
    has_data = any(each.step.stored for each in verdicts)
    stores = {route for each in verdicts for route in each.outages_s} - {PAGES}
    served_s = [took_s for each in verdicts for took_s in each.served_after_s.values()]
    outages = [_outages(verdicts, {PAGES}), _outages(verdicts, stores), f"{max(served_s):.1f}" if served_s else ""]
    lost_writes = str(sum(each.lost_writes for each in verdicts)) if has_data else ""
    if system == CONTROL:
        return ["", *outages, "", lost_writes, "", "", ""]
    return [
        f"{sum(not each.failures for each in verdicts)} of {len(verdicts)}",
        *outages,
        str(sum(len(each.step.restarted) for each in verdicts)) if has_data else "",
        lost_writes,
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
