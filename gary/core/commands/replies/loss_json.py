"""Describes the deployments that only down hosts store, and takes what a peer knows about them."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from gary.core.commands.command import Command, Json
from gary.core.commands.node_interface import CommandedNode
from gary.core.storage.stored_records import decode_known_hosts


def lost_rows(here: CommandedNode) -> list[Json]:
    if here.is_on_hold or (here.write_queue.failure and here.cluster.is_isolated):
        return []  # It reaches no peer because of its own problem.
    return [
        {"deployment": id, "nodes": [{"node": node, "name": here.cluster.display_name(node)} for node in nodes]}
        for id, nodes in here.losses.lost().items()
    ]


def unanswered(here: CommandedNode, places: Sequence[Mapping[str, Any]]) -> Json:
    """Return the fields of ``ps`` for the deployments without a reachable node. ``places`` are from ``locate``."""
    lost = lost_rows(here)
    silent = [place for place in places if not place["holders"] and not place["removed"]]
    return {"unanswered": sorted({row["deployment"] for row in (*silent, *lost)}), **({"lost": lost} if lost else {})}


async def merge(here: CommandedNode, command: Command) -> Json:
    here.losses.merge(decode_known_hosts(command["hosts"]), {id for id in command["removed"] if isinstance(id, str)})
    return {}
