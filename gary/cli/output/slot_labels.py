"""Shows the slot of a global service with its node's name: ``probe/node-1`` instead of ``probe/`` and 32 hex digits.

Agents send and store IDs, also inside messages. ``gary.cli.terminal`` passes all text for people through ``rename``, so
no command has to. ``gary.core.commands.slot_names`` turns a name back into the slot.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

from gary.model.errors import GaryError
from gary.model.identity import NodeId, is_node_id, normalized_name

if TYPE_CHECKING:
    from gary.protocol.replies.nodes import ExpelledNode, NodeRow, NodesReply, UnseenNode

_NODE_IN_SLOT = re.compile(r"(?<=[\w-]/)[0-9a-f]{32}(?![\w/])")
_NAME = re.compile(r"[A-Za-z0-9_.-]{1,64}")


class SlotLabels:
    """Renames slots. ``list_nodes`` asks the agent, and is called only when a text has a node ID that is new."""

    def __init__(self, list_nodes: Callable[[], NodesReply]) -> None:
        self._list_nodes = list_nodes
        self._labels: dict[NodeId, str] = {}

    def rename(self, text: str) -> str:
        """Return ``text`` with node names in its slots. An ID stays if the name is unknown or means another node."""
        return _NODE_IN_SLOT.sub(lambda match: self._label(match[0]), text)

    def _label(self, node: NodeId) -> str:
        if node not in self._labels:
            try:
                answer = self._list_nodes()
                rows = [*answer["nodes"], *answer.get("unseen_nodes", ())]
            except GaryError:
                rows = []  # The text may be the error about this very agent, and is still correct with the ID.
            self._labels |= {node: node, **_labels_of(rows)}
        return self._labels[node]


def _labels_of(rows: Sequence[NodeRow | ExpelledNode | UnseenNode]) -> dict[NodeId, str]:
    """Return a label for each node. A name that several nodes have is for the live one, if there is only one."""
    by_name: dict[str, list[NodeRow | ExpelledNode | UnseenNode]] = {}
    for row in rows:
        # Names come from other hosts, and end up in commands that people paste into a shell.
        if _NAME.fullmatch(name := row["name"]) and not is_node_id(name):
            by_name.setdefault(normalized_name(name), []).append(row)
    labels = {row["node"]: row["node"] for row in rows}
    for named in by_name.values():
        live = [row for row in named if row.get("status") in ("alive", "suspect")]
        if len(meant := {row["node"]: row["name"] for row in live or named}) == 1:
            labels |= meant
    return labels
