"""``gary doctor`` checks of the conditions of all hosts, and of the problems of applications."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

from gary.core.commands.doctor.findings import Finding, Severity
from gary.model.problem_codes import ProblemCode, kind_of
from gary.text.shell_commands import shell_command

if TYPE_CHECKING:
    from gary.core.commands.doctor.facts import HostFacts, NamedVerdict
    from gary.protocol.replies.problems import ProblemRow


def conditions(facts: HostFacts) -> Iterable[Finding]:
    """Report each live host whose engine, storage or network does not work."""
    # ``versions`` reports the nodes that are too old.
    faults = [(row, error) for row, error in facts.host_problems or () if row["code"] != ProblemCode.NODE_TOO_OLD]
    for row, error in faults:
        why = error or "replicas leave this host if they can run on a better one"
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


def application_findings(summaries: Iterable[NamedVerdict]) -> Iterable[Finding]:
    """Report the problems in rows of ``gary ps``."""
    for summary in (each for each in summaries if not each.get("is_drill")):
        for service in summary.get("unavailable", ()):
            what, fix = (
                f"{summary['name']}/{service} has no healthy replica",
                shell_command("see: gary status {}", summary["name"]),
            )
            yield Finding("applications", Severity.PROBLEM, what, "the service does not work until one is healthy", fix)
        for degrades, rows in ((True, summary["problems"]), (False, summary["other_problems"])):
            for row in rows:
                kind, title = kind_of(row["code"], degrades=degrades), row.get("title")
                what, why = (title, row["cause"]) if title else (f"{summary['name']} is degraded", _with_host(row))
                yield Finding(
                    kind.check, Severity.WARNING if kind.is_warning else Severity.PROBLEM, what, why, row["fix"]
                )


def _with_host(row: ProblemRow) -> str:
    return ": ".join(filter(None, (row["node_name"], row["cause"])))
