"""Render a simulation result as a self-contained HTML page."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from html import escape
from importlib.resources import files
from typing import Final

from simulations.outputs import NO_PLOTS, can_draw
from simulations.report.figures import figures, headline, marked_quantiles, times_to_recover
from simulations.result import Promise, Result

if can_draw():
    from simulations import plots

ROWS_MAX: Final = 60
"""The maximum number of slots in the placement chart."""
LINES_MAX: Final = 200
"""The maximum number of rows in a table."""
SHORT_CHARACTERS_MAX: Final = 16
"""Table cells up to this length are not wrapped."""

_STYLE: Final = (files("simulations.report") / "page.css").read_text(encoding="utf-8")


def page(result: Result) -> str:
    """Return the HTML report for a run. Equal results give identical pages."""
    return document(f"{result.scenario}, seed {result.seed}", "\n".join(_sections(result)))


def document(title: str, body: str) -> str:
    """Wrap ``body`` in a complete HTML document with the report's stylesheet."""
    return (
        f'<!doctype html>\n<html lang="en">\n<head>\n<meta charset="utf-8">\n'
        f'<meta name="viewport" content="width=device-width, initial-scale=1">\n'
        f"<title>{escape(title)}</title>\n<style>{_STYLE}</style>\n</head>\n<body>\n{body}\n</body>\n</html>\n"
    )


def table(heads: Sequence[str], rows: Sequence[Sequence[str]], *, what: str = "lines") -> str:
    """Return an HTML table of at most ``LINES_MAX`` rows, with a note on how many were omitted."""
    shown = "".join("<tr>" + "".join(map(_cell, row)) + "</tr>\n" for row in rows[:LINES_MAX])
    more = len(rows) - LINES_MAX
    rest = f'<p class="pale">and {more} more {what}; see the JSON output</p>' if more > 0 else ""
    head = "".join(f"<th>{escape(name)}</th>" for name in heads)
    return f'<div class="wide"><table><thead><tr>{head}</tr></thead><tbody>\n{shown}</tbody></table></div>{rest}'


def _cell(text: str) -> str:
    kind = ' class="short"' if len(text) <= SHORT_CHARACTERS_MAX else ""
    return f"<td{kind}>{escape(text)}</td>"


def recoveries(results: Sequence[Result], title: str) -> Iterator[str]:
    """Yield a heading and a chart of replica recovery times, or nothing if no replica had to recover."""
    took = times_to_recover(results)
    if took:
        yield f"<h2>{escape(title)}</h2>"
        yield plots.distribution(
            took, marked_quantiles(took), name="recoveries", x="seconds until the replica ran again"
        )


def _sections(result: Result) -> Iterator[str]:
    css_class = "good" if result.passed else "bad"
    yield f'<h1>{escape(result.scenario)}: <span class="{css_class}">{escape(headline(result))}</span></h1>'
    yield f'<p class="pale">{escape(result.about)}</p>'
    facts = "".join(f"<div><span>{escape(f.name)}</span><b>{escape(f.value)}</b></div>" for f in figures(result))
    yield f'<div class="facts">{facts}</div>'
    yield f"<p>To reproduce this run: <code>{escape(result.replay)}</code></p>"
    if result.findings:
        yield "<h2>Failed checks</h2>"
        yield table(("at", "check", "finding"), [(f"{f.at_s:.1f} s", f.check, f.said) for f in result.findings])
    yield from (
        _plots(result) if can_draw() else [f'<p class="pale">This report has only tables: {escape(NO_PLOTS)}</p>']
    )
    if result.happenings:
        yield "<h2>Faults and commands</h2>"
        yield table(
            ("start", "end", "kind", "description"),
            [
                (f"{h.at_s:.1f} s", "" if h.until_s is None else f"{h.until_s:.1f} s", h.kind, h.about)
                for h in result.happenings
            ],
        )
    yield "<h2>Checks</h2>"
    yield table(("check", "requirement", "findings"), [(c.name, c.about, str(c.findings)) for c in result.checks])
    yield "<h2>Counters</h2>"
    yield table(("counter", "value"), [(name, f"{count:,}") for name, count in result.counters.items()])
    yield f'<p class="pale">Gary {escape(result.version)}. Trace {escape(result.trace)}.</p>'


def _plots(result: Result) -> Iterator[str]:
    if not result.samples:
        return
    samples = result.samples
    spans = _merged([(h.at_s, samples[-1].at_s if h.until_s is None else h.until_s) for h in result.happenings])

    def over_time(
        name: str,
        title: str,
        y: str,
        *,
        caption: str = "",
        percent: bool = False,
        in_bytes: bool = False,
        logarithmic: bool = False,
        **values: Iterable[float],
    ) -> str:
        series = {
            label.replace("_", " "): [(s.at_s, v) for s, v in zip(samples, found, strict=True)]
            for label, found in values.items()
        }
        about = f'<p class="pale">{escape(caption)}</p>\n' if caption else ""
        return f"<h2>{escape(title)}</h2>\n{about}" + plots.timeline(
            series, spans, name=name, y=y, percent=percent, in_bytes=in_bytes, logarithmic=logarithmic
        )

    yield over_time(
        "slots",
        "Wanted and running replicas",
        "slots",
        caption="Faults were active in the shaded periods." if spans else "",
        wanted=[s.wanted for s in samples],
        running=[s.kept for s in samples],
        duplicated=[s.doubled for s in samples],
    )
    yield over_time(
        "views",
        "Agents with a correct list of live nodes",
        "share",
        caption="An agent that is wrong about a single node counts as incorrect.",
        percent=True,
        share=[s.converged for s in samples],
    )
    yield from recoveries([result], "Replica recovery times")
    yield over_time(
        "bytes",
        "Traffic sent per agent",
        "bytes per second",
        in_bytes=True,
        logarithmic=True,
        mean=[s.bytes_mean for s in samples],
        max=[s.bytes_max for s in samples],
    )
    yield over_time(
        "documents",
        "Deployment document sizes",
        "size",
        in_bytes=True,
        mean=[s.document_bytes_mean for s in samples],
        largest=[s.document_bytes_max for s in samples],
    )
    yield from _promises(result, spans)


def _merged(spans: Iterable[tuple[float, float]]) -> list[tuple[float, float]]:
    """Merge overlapping time intervals, and drop empty ones."""
    merged: list[tuple[float, float]] = []
    for low, high in sorted(spans):
        if merged and low <= merged[-1][1]:
            merged[-1] = merged[-1][0], max(high, merged[-1][1])
        elif high > low:
            merged.append((low, high))
    return merged


def _natural_sort_key(key: tuple[str, str]) -> list[tuple[str, int]]:
    """Return a natural sort key, so that ``app-2`` sorts before ``app-10``."""
    return [(word, int(number or 0)) for part in key for word, number in re.findall(r"(\D*)(\d*)", part)]


def _promises(result: Result, spans: Sequence[tuple[float, float]]) -> Iterator[str]:
    by_slot: dict[tuple[str, str], list[Promise]] = {}
    for promise in result.promises:
        by_slot.setdefault((promise.deployment, promise.slot), []).append(promise)
    # Show the slots that ran on the most hosts, since they are the most informative.
    chosen = sorted(by_slot, key=lambda key: -len({promise.host for promise in by_slot[key]}))[:ROWS_MAX]
    if not chosen:
        return
    rows = sorted(chosen, key=_natural_sort_key)
    hosts = {host: number for number, host in enumerate(sorted({p.host for key in rows for p in by_slot[key]}))}
    end = result.samples[-1].at_s
    found = [
        plots.Bar(
            number,
            promise.from_s,
            end if promise.until_s is None else promise.until_s,
            promise.host,
            hosts[promise.host],
            promise.state != "healthy",
        )
        for number, key in enumerate(rows)
        for promise in by_slot[key]
    ]
    yield "<h2>Replica placement over time</h2>"
    hidden = (
        f" The {len(by_slot) - len(rows)} slots that moved least are not shown." if len(by_slot) > len(rows) else ""
    )
    caption = (
        "Each bar is a host's promise to run a replica, pale while unhealthy. Stacked bars are for the same replica."
    )
    yield f'<p class="pale">{caption}{hidden}</p>'
    yield plots.bars([f"{deployment} {slot}" for deployment, slot in rows], found, spans, name="promises")
