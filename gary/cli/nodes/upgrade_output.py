"""The output of ``gary upgrade``: the Gary version of each node, and the next step."""

from __future__ import annotations

from typing import TYPE_CHECKING

from rich.console import RenderableType

from gary.cli.output.cells import local_time
from gary.cli.output.styles import node_label, styled_state
from gary.cli.output.tables import TextTable

if TYPE_CHECKING:
    from gary.protocol.replies.nodes import UpgradeReply


def upgrade_table(answer: UpgradeReply) -> RenderableType:
    table = TextTable("NAME", "STATUS", "GARY", "UPGRADED", "OLD STATE KEPT UNTIL")
    for node in answer["nodes"]:
        upgraded = "yes" if node["is_upgraded"] else "no"
        table.add(
            node_label(node["name"], is_own=node["self"]),
            styled_state(node["status"]),
            node["version"] or "?",
            upgraded,
            "?" if node["error"] else local_time(node["kept_until"]),
        )
    return table


def upgrade_step(answer: UpgradeReply) -> str:
    """Return a line that summarizes the progress of the cluster's upgrade and names the next step."""
    nodes = answer["nodes"]
    older = [node["name"] for node in nodes if not node["is_upgraded"]]
    if older:
        return f"{len(nodes) - len(older)} of {len(nodes)} nodes are upgraded; still to upgrade: {', '.join(older)}"
    if answer["has_ended"]:
        return "the upgrade is finished"
    if any(node["kept_until"] for node in nodes):
        return "all nodes are upgraded; when all works, delete the old state with 'gary upgrade --finish'"
    errors = "; ".join(f"{node['name']}: {node['error']}" for node in nodes if node["error"])
    return f"all nodes are upgraded, but some may still have the old state: {errors}"
