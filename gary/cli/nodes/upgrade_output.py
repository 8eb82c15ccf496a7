"""The output of ``gary upgrade``: the Gary version of each node, and the next step."""

from __future__ import annotations

from rich.console import RenderableType

from gary.cli.connection.client import Answer
from gary.cli.output.cells import cell, rows_of
from gary.cli.output.styles import node_label, styled_state
from gary.cli.output.tables import TextTable


def upgrade_table(answer: Answer) -> RenderableType:
    table = TextTable("NAME", "STATUS", "GARY", "UPGRADED")
    for node in rows_of(answer, "nodes"):
        upgraded = "yes" if node.get("is_upgraded") else "no"
        table.add(node_label(node), styled_state(node.get("status")), cell(node.get("version")) or "?", upgraded)
    return table


def upgrade_step(answer: Answer) -> str:
    """Return a line that summarizes the progress of the cluster's upgrade and names the next step."""
    nodes = list(rows_of(answer, "nodes"))
    older = [cell(node.get("name")) for node in nodes if not node.get("is_upgraded")]
    if older:
        return f"{len(nodes) - len(older)} of {len(nodes)} nodes are upgraded; still to upgrade: {', '.join(older)}"
    if answer.get("has_ended"):
        return "the upgrade is finished"
    return (
        "all nodes are upgraded and can still be downgraded; 'gary upgrade --finish' enables the new features and "
        "rules out a downgrade"
    )
