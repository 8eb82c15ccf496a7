"""The output of ``gary doctor``."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING

from rich.console import RenderableType

from gary.cli.output.cells import cell
from gary.cli.output.styles import BAD, DIM, GOOD, PENDING, Paragraph
from gary.core.commands.node_names import counted

if TYPE_CHECKING:
    from gary.core.commands.doctor.findings import Finding

_SIGNS = {"problem": ("✗", BAD), "warning": ("!", PENDING), "note": ("i", ""), "ok": ("✓", GOOD)}
"""The symbol and colour of each kind of finding, in the order of the output."""


def findings_page(findings: Sequence[Finding], *, is_verbose: bool) -> Iterator[RenderableType]:
    """List what needs attention, each with its impact and a fix. The rest is only counted, unless ``is_verbose``."""
    passed = [finding for finding in findings if _kind(finding) == "ok"]
    for finding in sorted(findings, key=lambda each: list(_SIGNS).index(_kind(each))):
        kind = _kind(finding)
        sign, style = _SIGNS[kind]
        if kind != "ok" or is_verbose:
            yield Paragraph(f"{sign} {kind}: {cell(finding.check)}: {cell(finding.what)}", style)
        if kind != "ok":
            yield from (Paragraph(f"  {cell(line)}", DIM) for line in (finding.why, finding.remedy) if line)
    if passed and not is_verbose:
        checks = counted(len(passed), "other check" if len(passed) < len(findings) else "check")
        yield Paragraph(f"✓ {checks} passed; --verbose lists them", GOOD)


def _kind(finding: Finding) -> str:
    """A default that weakens the cluster is no fault, and so has the verdict ``ok``, but it must not look fine."""
    return "note" if finding.verdict == "ok" and finding.is_notable else finding.verdict.value
