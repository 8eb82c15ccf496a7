"""Describes the deployments that only down hosts store, and takes what a peer knows about them."""

from __future__ import annotations

from typing import TYPE_CHECKING

from gary.core.commands.command import Command
from gary.core.commands.node_interface import CommandedNode
from gary.core.storage.stored_records import decode_known_hosts

if TYPE_CHECKING:
    from gary.protocol.replies.common import Empty
    from gary.protocol.replies.routing import Location
    from gary.protocol.replies.status import LeftOut, LostRow


def lost_rows(here: CommandedNode) -> list[LostRow]:
    if here.is_on_hold or (here.write_queue.failure and here.cluster.is_isolated):
        return []  # It reaches no peer because of its own problem.
    return [
        {"deployment": id, "nodes": [{"node": node, "name": here.cluster.display_name(node)} for node in nodes]}
        for id, nodes in here.losses.lost().items()
    ]


def unanswered(here: CommandedNode, places: list[Location]) -> LeftOut:
    """Return the fields of ``ps`` for the deployments without a reachable node. ``places`` are from ``locate``."""
    lost = lost_rows(here)
    silent = {place["deployment"] for place in places if not place["holders"] and not place["removed"]}
    ids = sorted(silent.union(row["deployment"] for row in lost))
    return {"unanswered": ids, "lost": lost} if lost else {"unanswered": ids}


async def merge(here: CommandedNode, command: Command) -> Empty:
    here.losses.merge(decode_known_hosts(command["hosts"]), {id for id in command["removed"] if isinstance(id, str)})
    return {}
