"""``gary doctor`` checks of the conditions of all hosts, and of the problems of applications."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Any

from gary.core.commands.doctor.findings import Finding, Severity
from gary.problem_codes import ROUTINE

if TYPE_CHECKING:
    from gary.core.commands.doctor.facts import HostFacts


def conditions(facts: HostFacts) -> Iterable[Finding]:
    """Report each live host whose engine, storage or network does not work."""
    for row in facts.host_problems or ():
        why = row.get("error") or "replicas leave this host if they can run on a better one"
        yield Finding("conditions", Severity.PROBLEM, _with_host(row), why, row["fix"])
    if facts.host_problems == ():
        yield Finding("conditions", Severity.OK, "no host reports a fault of its engine, storage or network")


def applications(facts: HostFacts) -> Iterable[Finding]:
    return application_findings(facts.applications)


def application_findings(summaries: Iterable[Mapping[str, Any]]) -> Iterable[Finding]:
    """Report the problems in rows of ``gary ps``, which may come from other nodes."""
    for summary in summaries:
        rows = summary.get("problems")
        for row in (row for row in rows if isinstance(row, dict)) if isinstance(rows, list) else ():
            severity = Severity.WARNING if row.get("code") in ROUTINE else Severity.PROBLEM
            what = f"{summary.get('name')} is degraded"
            yield Finding("applications", severity, what, _with_host(row), str(row.get("fix")))


def _with_host(row: Mapping[str, Any]) -> str:
    return ": ".join(str(row[key]) for key in ("node_name", "cause") if row.get(key))
