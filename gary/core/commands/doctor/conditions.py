"""``gary doctor`` checks of the conditions of all hosts, and of the problems of applications."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

from gary.core.commands.doctor.findings import Finding, Severity
from gary.model.problem_codes import REPLICA_CODES, ProblemCode, kind_of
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
        unavailable, problems = summary.get("unavailable", ()), _without_repeats(summary["problems"])
        for service in unavailable:
            yield _of_unavailable(summary["name"], service, [row for row in problems if row.get("service") == service])
        problems = [row for row in problems if row.get("service") not in unavailable]
        for degrades, rows in ((True, problems), (False, summary["other_problems"])):
            for row in rows:
                kind, title = kind_of(row["code"], degrades=degrades), row.get("title")
                what, why = (title, row["cause"]) if title else (f"{summary['name']} is degraded", _with_host(row))
                yield Finding(
                    kind.check, Severity.WARNING if kind.is_warning else Severity.PROBLEM, what, why, row["fix"]
                )


def _without_repeats(rows: list[ProblemRow]) -> list[ProblemRow]:
    """A replica in a crash loop also fails between its runs. Several replicas on one host may have the same row."""
    looping = {(row["node"], row.get("service")) for row in rows if row["code"] == ProblemCode.CRASH_LOOP}
    return [
        row
        for index, row in enumerate(rows)
        if row not in rows[:index]
        if row["code"] != ProblemCode.REPLICA_FAILING or (row["node"], row.get("service")) not in looping
    ]


def _of_unavailable(application: str, service: str, rows: list[ProblemRow]) -> Finding:
    """Return one finding for a service without a healthy replica. ``rows``: the problems of its replicas."""
    rows = sorted(rows, key=lambda row: REPLICA_CODES.index(ProblemCode(row["code"])))
    why = "; ".join(map(_with_host, rows)) or "the service does not work until one is healthy"
    fix = rows[0]["fix"] if rows else shell_command("see: gary status {}", application)
    return Finding("applications", Severity.PROBLEM, f"{application}/{service} has no healthy replica", why, fix)


def _with_host(row: ProblemRow) -> str:
    return ": ".join(filter(None, (row["node_name"], row["cause"])))
