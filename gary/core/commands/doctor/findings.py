"""The result of a ``gary doctor`` check, its severity, and helpers that several checks share."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from enum import StrEnum


class Severity(StrEnum):
    OK = "ok"
    WARNING = "warning"
    PROBLEM = "problem"


@dataclass(frozen=True, slots=True)
class Finding:
    """The result of ``check``. ``what``: what was found. ``why``: why it matters. ``remedy``: what to do about it."""

    check: str
    verdict: Severity
    what: str
    why: str = ""
    remedy: str = ""

    def to_json(self) -> dict[str, object]:
        return {
            "check": self.check,
            "verdict": self.verdict.value,
            "what": self.what,
            "why": self.why,
            "remedy": self.remedy,
        }


def worst(verdicts: Iterable[Severity]) -> Severity:
    return max(verdicts, key=list(Severity).index, default=Severity.OK)


def finding_from(value: Mapping[str, object]) -> Finding:
    """The inverse of ``Finding.to_json``, for the answer of an agent of any version."""
    check, verdict, what, why, remedy = (
        str(value.get(name, "")) for name in ("check", "verdict", "what", "why", "remedy")
    )
    return Finding(check, Severity(verdict) if verdict in set(Severity) else Severity.WARNING, what, why, remedy)


def severity_of(amount: float, low: float, minimum: float) -> Severity:
    return Severity.PROBLEM if amount < minimum else Severity.WARNING if amount < low else Severity.OK


def format_duration(seconds: float) -> str:
    for unit, length in (("years", 31_557_600), ("days", 86_400), ("hours", 3_600), ("minutes", 60)):
        if seconds >= 2 * length:
            return f"{seconds / length:.0f} {unit}"
    return f"{seconds:.0f} s"
