"""The list of changes and warnings that ``gary deploy``, ``gary scale`` and ``gary restart`` print."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from gary.protocol.replies.deploy import ChangeRow, DeployReply


def change_lines(changes: Sequence[ChangeRow]) -> list[str]:
    """Return a line for each service that a deploy adds (``+``), removes (``-``) or changes (``~``)."""
    signs = {"add": "+", "remove": "-"}
    lines = []
    for row in changes:
        if (action := row["action"]) != "keep":
            prefix = f"{row['service']}: " if row["service"] else ""
            lines.append(f"{signs.get(action, '~')} {prefix}{row['detail'] or action}")
    return lines


def build_lines(answer: DeployReply) -> list[str]:
    """Return a line for each service that only a build would tell about (``?``), because a dry run builds nothing."""
    added = {row["service"] for row in answer["changes"] if row["action"] == "add"}
    names = (name for name in answer.get("to_build", ()) if name not in added)
    return [f"? {name}: its image would be built, and the service updated if the image differs" for name in names]


def tie_lines(answer: DeployReply) -> list[str]:
    """Return which services run on one host, and why."""
    lines = []
    for group in answer.get("together", ()):
        lines += [f"on one host: {', '.join(group['services'])}", *(f"  {reason}" for reason in group["reasons"])]
    return lines


def failover_warnings(answer: DeployReply) -> list[str]:
    lowered = ", ".join(answer.get("stops_failing_over", ()))
    return [f"with this change, {lowered} will no longer fail over if a node is lost"] if lowered else []


def warning_lines(answer: DeployReply) -> list[str]:
    """Return the agent's warnings about a deploy, such as replicas that do not fit on any node."""
    return [f"warning: {warning}" for warning in (*failover_warnings(answer), *answer["warnings"])]
