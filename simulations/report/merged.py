"""Render the results of a parameter sweep as one HTML page."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from html import escape

from simulations.report.figures import HEADS, failures_first, headline_of_all, rows
from simulations.report.page import document, recoveries, table
from simulations.result import Result


def merged_page(results: Sequence[Result]) -> str:
    """Return an HTML report that covers all runs of a sweep."""
    name = results[0].scenario if results else "empty sweep"
    return document(f"{name}: {len(results)} runs", "\n".join(_sections(name, results)))


def _sections(name: str, results: Sequence[Result]) -> Iterator[str]:
    bad = [result for result in results if not result.passed]
    css_class = "bad" if bad else "good"
    yield f'<h1>{escape(name)}: <span class="{css_class}">{escape(headline_of_all(results))}</span></h1>'
    if bad:
        yield "<h2>Failed checks</h2>"
        found = [(f"{f.at_s:.1f} s", f.check, f.said, r.replay) for r in failures_first(bad) for f in r.findings[:3]]
        yield table(("at", "check", "finding", "replay command"), found)
    yield from recoveries(results, "Replica recovery times, all runs")
    yield "<h2>All runs</h2>"
    yield table(HEADS, rows(failures_first(results)), what="runs")
