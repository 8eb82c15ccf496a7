"""The result of a ``gary doctor`` check, its severity, and helpers that several checks share."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from enum import StrEnum
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from gary.protocol.replies.diagnostics import FindingRow


class Severity(StrEnum):
    """How serious a finding is. The members are listed from least to most serious."""

    OK = "ok"
    WARNING = "warning"
    PROBLEM = "problem"


@dataclass(frozen=True, slots=True)
class Finding:
    """One result of a ``gary doctor`` check.

    ``what`` describes what the check found, ``why`` explains why it matters, and ``remedy`` says how to fix it.
    ``is_notable``: an operator should know it, although it is ``OK``.
    """

    check: str
    verdict: Severity
    what: str
    why: str = ""
    remedy: str = ""
    is_notable: bool = False

    def to_json(self) -> FindingRow:
        row: FindingRow = {
            "check": self.check,
            "verdict": self.verdict.value,
            "what": self.what,
            "why": self.why,
            "remedy": self.remedy,
        }
        return {**row, "is_notable": True} if self.is_notable else row


def worst(verdicts: Iterable[Severity]) -> Severity:
    """Return the most serious of the severities, or ``OK`` if there are none."""
    return max(verdicts, key=list(Severity).index, default=Severity.OK)


def finding_from(row: FindingRow) -> Finding:
    """Parse a finding that an agent of any version sent as JSON. An unknown severity becomes a warning."""
    severity = Severity(row["verdict"]) if row["verdict"] in set(Severity) else Severity.WARNING
    return Finding(row["check"], severity, row["what"], row["why"], row["remedy"], row.get("is_notable", False))


def severity_of(amount: float, low: float, minimum: float) -> Severity:
    """Return ``PROBLEM`` if ``amount`` is below ``minimum``, ``WARNING`` if it is below ``low``, else ``OK``."""
    return Severity.PROBLEM if amount < minimum else Severity.WARNING if amount < low else Severity.OK


def format_duration(seconds: float) -> str:
    """Format a duration in the largest unit that fits at least twice, such as ``3 days``."""
    for unit, length in (("years", 31_557_600), ("days", 86_400), ("hours", 3_600), ("minutes", 60)):
        if seconds >= 2 * length:
            return f"{seconds / length:.0f} {unit}"
    return f"{seconds:.0f} s"


def format_bytes(amount: float) -> str:
    """Format a number of bytes in GiB, or in MiB if it is less than 1 GiB."""
    return f"{amount / 1024**3:.1f} GiB" if amount >= 1024**3 else f"{amount / 1024**2:.0f} MiB"
