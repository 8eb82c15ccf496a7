"""The lines that name the host and the cause of each problem of an application or a node."""

from __future__ import annotations

from typing import TYPE_CHECKING

from gary.cli.output.cells import cell, rows_of
from gary.problem_codes import ProblemCode
from gary.shell_commands import shell_command

if TYPE_CHECKING:
    from gary.cli.client import Answer

_CAUSES_SHOWN = 3


def _cause(row: Answer) -> str:
    return ": ".join(cell(row[key]) for key in ("node_name", "cause") if row.get(key))


def first_causes(answer: Answer) -> list[str]:
    return [_cause(row) for row in rows_of(answer, "problems")[:_CAUSES_SHOWN]]


def causes_with_fixes(answer: Answer) -> list[str]:
    """Return a line for each problem. Failing replicas are left out, because ``problem_lines`` lists them."""
    rows = (row for row in rows_of(answer, "problems") if row.get("code") != ProblemCode.REPLICA_FAILING)
    return [f"{_cause(row)}; {cell(row.get('fix'))}" for row in rows]


def degraded_lines(listing: Answer) -> list[str]:
    """Return the lines below the table of ``gary ps``."""
    lines = []
    for row in rows_of(listing, "deployments"):
        if causes := first_causes(row):
            app = cell(row.get("name"))
            lines += [f"{app} is degraded; see: {shell_command('gary status {}', app)}", *(f"  {it}" for it in causes)]
    return lines
