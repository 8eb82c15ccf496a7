"""Format simulation results for the terminal."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from rich.console import Group, RenderableType
from rich.table import Column, Table
from rich.text import Text

from simulations.report.figures import HEADS, failures_first, figures, headline, headline_of_all, rows
from simulations.result import Result

FINDINGS_MAX: Final = 20
RUNS_MAX: Final = 30


def summary(result: Result) -> RenderableType:
    """Return the terminal report of one run: outcome, statistics, findings and replay command."""
    style = "bold green" if result.passed else "bold red"
    parts: list[RenderableType] = [Text(f"{result.scenario}: {headline(result)}", style=style)]
    table = Table(show_header=False, box=None, padding=(0, 2, 0, 0), pad_edge=False)
    for figure in figures(result):
        table.add_row(figure.name, Text(figure.value))
    parts.append(table)
    if result.findings:
        wrong = Table("at", "check", "finding", box=None, padding=(0, 2, 0, 0), pad_edge=False)
        for finding in result.findings[:FINDINGS_MAX]:
            wrong.add_row(f"{finding.at_s:.1f} s", finding.check, finding.said)
        parts.append(wrong)
        if len(result.findings) > FINDINGS_MAX:
            parts.append(Text(f"and {len(result.findings) - FINDINGS_MAX} more (use --json to see all)"))
        parts.append(_command(result))
    return Group(*parts)


def merged_summary(results: Sequence[Result]) -> RenderableType:
    """Return the terminal report of a sweep: one row per run with failures first, and their replay commands."""
    bad = [result for result in results if not result.passed]
    parts: list[RenderableType] = [Text(headline_of_all(results), style="bold red" if bad else "bold green")]
    shown = Table(Column(HEADS[0], overflow="fold"), *HEADS[1:], box=None, padding=(0, 2, 0, 0), pad_edge=False)
    for row in rows(failures_first(results))[:RUNS_MAX]:
        shown.add_row(*row)
    parts.append(shown)
    if len(results) > RUNS_MAX:
        parts.append(Text(f"and {len(results) - RUNS_MAX} more"))
    parts += [_command(result) for result in failures_first(bad)[:RUNS_MAX]]
    return Group(*parts)


def _command(result: Result) -> Text:
    """Return the command that reproduces a run, unwrapped so that it can be copied."""
    return Text(f"replay: {result.replay}", no_wrap=True, overflow="ignore")
