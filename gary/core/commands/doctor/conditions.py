"""``gary doctor`` checks of the conditions of all hosts, and of the problems of applications."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Any

from gary.core.commands.doctor.findings import Finding, Severity
from gary.model.problem_codes import ProblemCode, kind_of

if TYPE_CHECKING:
    from gary.core.commands.doctor.facts import HostFacts


def conditions(facts: HostFacts) -> Iterable[Finding]:
    """Report each live host whose engine, storage or network does not work."""
    faults = [row for row in facts.host_problems or () if row["code"] != ProblemCode.NODE_TOO_OLD]  # See ``versions``.
    for row in faults:
        why = row.get("error") or "replicas leave this host if they can run on a better one"
        yield Finding("conditions", Severity.PROBLEM, _with_host(row), why, row["fix"])
    if facts.host_problems is not None and not faults:
        yield Finding("conditions", Severity.OK, "no host reports a fault of its engine, storage or network")


def applications(facts: HostFacts) -> Iterable[Finding]:
    return application_findings(facts.applications)


def losses(facts: HostFacts) -> Iterable[Finding]:
    for row in facts.lost:
        hosts = ", ".join(f"{node['name']} (ID {node['node'][:8]})" for node in row["nodes"])
        what = f"deployment {row['deployment'][:8]} is stored only on hosts that are down: {hosts}"
        remedy = "bring one back; if all are lost for good, run 'gary expel ID' for each, then deploy or restore it"
        yield Finding("applications", Severity.PROBLEM, what, "no other host can run it, or knows its name", remedy)


def application_findings(summaries: Iterable[Mapping[str, Any]]) -> Iterable[Finding]:
    """Report the problems in rows of ``gary ps``, which may come from other nodes."""
    for summary in (each for each in summaries if not each.get("is_drill")):
        for key in ("problems", "other_problems"):
            rows = summary.get(key)
            for row in (row for row in rows if isinstance(row, dict)) if isinstance(rows, list) else ():
                kind, title = kind_of(str(row.get("code")), degrades=key == "problems"), row.get("title")
                what, why = (
                    (title, row.get("cause")) if title else (f"{summary.get('name')} is degraded", _with_host(row))
                )
                severity = Severity.WARNING if kind.is_warning else Severity.PROBLEM
                yield Finding(kind.check, severity, str(what), str(why), str(row.get("fix")))


def _with_host(row: Mapping[str, Any]) -> str:
    return ": ".join(str(row[key]) for key in ("node_name", "cause") if row.get(key))
