"""The table of ``gary doctor``."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

from rich.console import RenderableType
from rich.text import Text

from gary.cli.output.cells import cell
from gary.cli.output.styles import BAD, DIM, GOOD, PENDING
from gary.cli.output.tables import TextTable

if TYPE_CHECKING:
    from gary.core.commands.doctor.findings import Finding

_SIGNS = {"ok": ("✓", GOOD), "warning": ("!", PENDING), "problem": ("✗", BAD)}
"""The symbol and colour for each severity of a ``gary doctor`` check."""


def findings_table(findings: Iterable[Finding]) -> RenderableType:
    """Return the table of check results. Each warning or problem is followed by its impact and a fix."""
    table = TextTable("", "CHECK", "FOUND", prose=("FOUND",))
    for finding in findings:
        sign, style = _SIGNS[finding.verdict]
        lines = [Text(cell(finding.what))]
        if finding.verdict != "ok":
            lines += [Text(cell(line), DIM) for line in (finding.why, finding.remedy) if line]
        table.add(Text(f"{sign} {finding.verdict.value}", style), cell(finding.check), lines)
    return table
