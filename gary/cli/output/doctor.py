"""The table of ``gary doctor``."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

from rich.console import RenderableType
from rich.text import Text

from gary.cli.output.cells import BAD, DIM, GOOD, PENDING, cell
from gary.cli.output.tables import TextTable

if TYPE_CHECKING:
    from gary.core.commands.doctor.findings import Finding

_SIGNS = {"ok": ("✓", GOOD), "warning": ("!", PENDING), "problem": ("✗", BAD)}
"""How the verdicts of ``gary doctor`` are shown."""


def findings_table(found: Iterable[Finding]) -> RenderableType:
    """What ``gary doctor`` has found; below each problem, why it matters and what to do."""
    table = TextTable("", "CHECK", "FOUND", prose=("FOUND",))
    for finding in found:
        sign, style = _SIGNS[finding.verdict]
        words = Text(cell(finding.what))
        if finding.verdict != "ok":
            words.append("".join(f"\n{cell(line)}" for line in (finding.why, finding.remedy) if line), DIM)
        table.add(Text(f"{sign} {finding.verdict.value}", style), cell(finding.check), words)
    return table
