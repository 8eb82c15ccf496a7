"""The lines that name the host and the cause of each problem of an application or a node."""

from __future__ import annotations

from gary.cli.connection.client import Answer
from gary.cli.output.cells import as_strings, cell, rows_of
from gary.model.problem_codes import DOMAIN_CODES, ProblemCode
from gary.text.shell_commands import shell_command

_CAUSES_SHOWN = 3
_OF_REPLICAS = (ProblemCode.REPLICA_FAILING, ProblemCode.REPLICA_UNPLACED)


def _cause(row: Answer) -> str:
    subject = row.get("title") or row.get("node_name")
    return ": ".join(cell(part) for part in (subject, row.get("cause")) if part)


def _with_fix(row: Answer) -> str:
    return f"{_cause(row)}; {cell(row.get('fix'))}"


def first_causes(answer: Answer) -> list[str]:
    return [_cause(row) for row in rows_of(answer, "problems")[:_CAUSES_SHOWN]]


def causes_with_fixes(answer: Answer) -> list[str]:
    """Return a line for each problem. Failing and unplaced replicas are left out: ``problem_lines`` lists them."""
    rows = (row for row in rows_of(answer, "problems") if row.get("code") not in _OF_REPLICAS)
    return [_with_fix(row) for row in rows]


def other_titles(answer: Answer) -> list[str]:
    """Name the problems that do not make an application degraded, above the sections that explain them."""
    rows = rows_of(answer, "other_problems")
    return [_with_fix(row) if _has_no_section(row) else cell(row.get("title")) for row in rows]


def _has_no_section(row: Answer) -> bool:
    return row.get("code") in (
        ProblemCode.REPLICAS_NOT_SPREAD,
        ProblemCode.DEPENDS_ON_ZONE,
        ProblemCode.MOVE_WAITING_FOR_MEMORY,
        ProblemCode.OUT_OF_MEMORY,
        ProblemCode.DISK_SATURATED,
        ProblemCode.SECOND_INSTANCE_SUSPECTED,
        ProblemCode.DATA_REPLACED,
        ProblemCode.DATA_LEFT_BEHIND,
        ProblemCode.DATA_IGNORED,
        ProblemCode.COPIES_BEHIND,
        ProblemCode.WRITES_OUTSIDE_MOUNTS,
        *DOMAIN_CODES,
    )


def replica_warnings(answer: Answer) -> list[str]:
    return [f"warning: {_with_fix(row)}" for row in rows_of(answer, "other_problems") if _has_no_section(row)]


def other_lines(summary: Answer) -> list[str]:
    """Return a line for each of the first such problems in a row of ``gary ps``."""
    rows = rows_of(summary, "other_problems")
    lines = [_with_fix(row) for row in rows[:_CAUSES_SHOWN]]
    more = shell_command("for more problems, see: gary status {}", cell(summary.get("name")))
    return lines + [more] * (len(rows) > _CAUSES_SHOWN)


def lost_hosts(listing: Answer) -> dict[str, list[str]]:
    """Return the ID of each deployment that only down hosts store, with their names."""
    rows = rows_of(listing, "lost")
    return {cell(row.get("deployment")): [cell(node.get("name")) for node in rows_of(row, "nodes")] for row in rows}


def lost_lines(listing: Answer) -> list[str]:
    return [
        f"deployment {id[:8]} is stored only on hosts that are down: {', '.join(names)}; run 'gary doctor'"
        for id, names in lost_hosts(listing).items()
    ]


def silent_ids(listing: Answer) -> set[str]:
    """Return the deployments whose nodes have not responded, and are not known to be down."""
    return set(as_strings(listing.get("unanswered"))) - lost_hosts(listing).keys()


def degraded_lines(listing: Answer) -> list[str]:
    """Return the lines below the table of ``gary ps`` that say why applications are degraded."""
    lines = []
    for row in rows_of(listing, "deployments"):
        if causes := first_causes(row):
            app = cell(row.get("name"))
            lines += [f"{app} is degraded; see: {shell_command('gary status {}', app)}", *(f"  {it}" for it in causes)]
    return lines
