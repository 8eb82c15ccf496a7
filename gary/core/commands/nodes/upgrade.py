"""Handles ``gary upgrade``: lists the version of Gary on each node, and finishes the cluster's upgrade."""

from __future__ import annotations

from typing import TYPE_CHECKING

from gary.core.commands.command import Command
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.node_names import listed
from gary.core.commands.preconditions import check_not_expelled
from gary.core.nodes.cluster import Cluster
from gary.model import formats
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import NodeId
from gary.model.versions import version_numbers
from gossip import Member, Status, Swim

if TYPE_CHECKING:
    from gary.protocol.replies.nodes import NodeVersion, UpgradeReply

OLDER_LISTED_MAX = 8


async def upgrade(here: CommandedNode, command: Command) -> UpgradeReply:
    return _progress(here)


async def finish(here: CommandedNode, command: Command) -> UpgradeReply:
    """Confirm that no node runs an older version. Nothing else is left to do, because no format is above the floor."""
    check_not_expelled(here)
    progress = _progress(here)
    older = [node for node in progress["nodes"] if not node["is_upgraded"]]
    if older:
        message = f"not all nodes are upgraded: {listed([*map(_describe_version, older)], OLDER_LISTED_MAX)}"
        hint = "upgrade these nodes first; use 'gary expel' for nodes that are permanently lost"
        raise CommandError(ErrorCode.REFUSED, message, hint)
    return progress


def _progress(here: CommandedNode) -> UpgradeReply:
    reads = formats_by_node(here.swim, here.cluster)
    latest = max(reads.values())
    nodes = [_describe(here, member, reads[member.node]) for member in here.swim.members() if member.node in reads]
    # Several versions may read the same format.
    newest = max(version_numbers(node["version"]) for node in nodes)
    for node in nodes:
        node["is_upgraded"] = node["format"] == latest and version_numbers(node["version"]) in ((), newest)
    nodes.sort(key=lambda node: (node["name"], node["node"]))
    return {
        "settled": formats.READS,
        "format": latest,
        "has_ended": latest <= formats.READS,
        "nodes": nodes,
    }


def _describe(here: CommandedNode, member: Member, format: int) -> NodeVersion:
    cluster = here.cluster
    profile = cluster.profile(member.node)
    return {
        "node": member.node,
        "name": cluster.display_name(member.node),
        "status": member.status.value,
        "version": "" if profile is None else profile.version,
        "format": format,
        "self": member.node == here.node,
        "is_upgraded": False,
    }


def formats_by_node(swim: Swim, cluster: Cluster) -> dict[NodeId, int]:
    """Return the newest data format version that each node can read, including this node. 0 means unknown."""
    there = (member.node for member in swim.members() if member.status is not Status.LEFT)
    return {node: cluster.reads(node) for node in there if node not in cluster.expelled}


def _describe_version(node: NodeVersion) -> str:
    version = node["version"] or "(unknown version)"
    return f"{node['name']} runs Gary {version}" + (
        "" if node["status"] == Status.ALIVE else f" and is {node['status']}"
    )
