"""The lines that name the host and the cause of each problem of an application or a node."""

from __future__ import annotations

from typing import TYPE_CHECKING

from gary.model.problem_codes import DOMAIN_CODES, ProblemCode
from gary.text.shell_commands import shell_command

if TYPE_CHECKING:
    from gary.protocol.replies.problems import ProblemRow, WithProblems
    from gary.protocol.replies.status import PsReply, SummaryReply, Verdict

_CAUSES_SHOWN = 3
_OF_REPLICAS = (ProblemCode.REPLICA_FAILING, ProblemCode.REPLICA_UNPLACED)


def _cause(row: ProblemRow) -> str:
    subject = row.get("title") or row["node_name"]
    return ": ".join(filter(None, (subject, row["cause"])))


def _with_fix(row: ProblemRow) -> str:
    return f"{_cause(row)}; {row['fix']}"


def first_causes(answer: Verdict) -> list[str]:
    return [_cause(row) for row in answer["problems"][:_CAUSES_SHOWN]]


def causes_with_fixes(answer: WithProblems) -> list[str]:
    """Return a line for each problem. Failing and unplaced replicas are left out: ``problem_lines`` lists them."""
    return [_with_fix(row) for row in answer["problems"] if row["code"] not in _OF_REPLICAS]


def other_titles(answer: Verdict) -> list[str]:
    """Name the problems that do not make an application degraded, above the sections that explain them."""
    return [_with_fix(row) if _has_no_section(row) else row.get("title", "") for row in answer["other_problems"]]


def other_problem_lines(answer: Verdict) -> list[str]:
    return [*map(_with_fix, answer["other_problems"])]


def _has_no_section(row: ProblemRow) -> bool:
    return row["code"] in (
        ProblemCode.REPLICAS_NOT_SPREAD,
        ProblemCode.DEPENDS_ON_ZONE,
        ProblemCode.MOVE_WAITING_FOR_MEMORY,
        ProblemCode.OUT_OF_MEMORY,
        ProblemCode.DISK_SATURATED,
        ProblemCode.SECOND_INSTANCE_SUSPECTED,
        ProblemCode.DATA_REPLACED,
        ProblemCode.DATA_LEFT_BEHIND,
        ProblemCode.DATA_IGNORED,
        ProblemCode.LOOPBACK_PORT_MOVED,
        ProblemCode.BACKUPS_ELSEWHERE,
        ProblemCode.COPIES_BEHIND,
        ProblemCode.WRITES_OUTSIDE_MOUNTS,
        ProblemCode.COMMAND_OVERRIDDEN,
        *DOMAIN_CODES,
    )


def replica_warnings(answer: Verdict) -> list[str]:
    """Return the warnings after a deploy that has succeeded, including the problems that it has not caused."""
    rows = (*answer["problems"], *filter(_has_no_section, answer["other_problems"]))
    return [f"warning: {_with_fix(row)}" for row in rows]


def other_lines(summary: SummaryReply) -> list[str]:
    """Return a line for each of the first such problems in a row of ``gary ps``."""
    lines = other_problem_lines(summary)
    more = shell_command("for more problems, see: gary status {}", summary["name"])
    return lines[:_CAUSES_SHOWN] + [more] * (len(lines) > _CAUSES_SHOWN)


def lost_hosts(listing: PsReply) -> dict[str, list[str]]:
    """Return the ID of each deployment that only down hosts store, with their names."""
    return {row["deployment"]: [node["name"] for node in row["nodes"]] for row in listing.get("lost", ())}


def lost_lines(listing: PsReply) -> list[str]:
    return [
        f"deployment {id[:8]} is stored only on hosts that are down: {', '.join(names)}; run 'gary doctor'"
        for id, names in lost_hosts(listing).items()
    ]


def silent_ids(listing: PsReply) -> set[str]:
    """Return the deployments whose nodes have not responded, and are not known to be down."""
    return set(listing["unanswered"]) - lost_hosts(listing).keys()


def degraded_lines(listing: PsReply) -> list[str]:
    """Return the lines below the table of ``gary ps`` that say why applications are degraded."""
    lines = []
    for row in listing["deployments"]:
        if causes := first_causes(row):
            app = row["name"]
            lines += [f"{app} is degraded; see: {shell_command('gary status {}', app)}", *(f"  {it}" for it in causes)]
    return lines
