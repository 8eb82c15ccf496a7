"""Handles ``gary upgrade``: lists the version of Gary on each node, and deletes the state kept from before."""

from __future__ import annotations

from typing import TYPE_CHECKING

from gary.core.commands.command import Command
from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.node_names import listed
from gary.core.commands.preconditions import check_not_expelled
from gary.core.io.io_requests import FindKeptState
from gary.core.nodes.cluster import Cluster
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import NodeId
from gary.model.versions import version_numbers
from gary.protocol import operations as ops
from gary.protocol.reading import read_or_none
from gary.protocol.replies.nodes import KeptStateReply
from gossip import Status, Swim

if TYPE_CHECKING:
    from gary.protocol.replies.nodes import NodeVersion, UpgradeReply

OLDER_LISTED_MAX = 8
ANSWER_WAIT_S = 5.0


async def upgrade(here: CommandedNode, command: Command) -> UpgradeReply:
    return await _progress(here, _versions(here), delete=False)


async def finish(here: CommandedNode, command: Command) -> UpgradeReply:
    """Delete the kept state on all nodes, unless one runs an older version."""
    check_not_expelled(here)
    nodes = _versions(here)
    if older := [node for node in nodes if not node["is_upgraded"]]:
        message = f"not all nodes are upgraded: {listed([*map(_describe_version, older)], OLDER_LISTED_MAX)}"
        hint = "upgrade these nodes first; use 'gary expel' for nodes that are permanently lost"
        raise CommandError(ErrorCode.REFUSED, message, hint)
    progress = await _progress(here, nodes, delete=True)
    if failed := [f"{node['name']} ({node['error']})" for node in nodes if node["error"]]:
        message = f"cannot delete the state from before the upgrade on {listed(failed, OLDER_LISTED_MAX)}"
        raise CommandError(ErrorCode.UNAVAILABLE, message, "the other nodes have deleted theirs; try again later")
    return progress


async def kept_state(here: CommandedNode, command: Command) -> KeptStateReply:
    return {"kept_until": await here.tasks.io(FindKeptState(deletes=command["delete"]))}


async def _progress(here: CommandedNode, nodes: list[NodeVersion], *, delete: bool) -> UpgradeReply:
    await here.tasks.all_of({node["node"]: _add_kept_state(here, node, delete=delete) for node in nodes})
    return {
        "format": max(node["format"] for node in nodes),
        "has_ended": all(node["is_upgraded"] and not (node["kept_until"] or node["error"]) for node in nodes),
        "nodes": nodes,
    }


async def _add_kept_state(here: CommandedNode, node: NodeVersion, *, delete: bool) -> None:
    if node["node"] not in here.cluster.alive:
        node["error"] = "it is down"
        return
    try:
        reply = await here.tasks.call(node["node"], ops.KEPT_STATE, {"delete": delete}, ANSWER_WAIT_S)
    except CommandError as error:
        node["error"] = error.message
        return
    if (kept := read_or_none(KeptStateReply, reply)) is None:
        node["error"] = "its reply is invalid"
    else:
        node["kept_until"] = kept["kept_until"]


def _versions(here: CommandedNode) -> list[NodeVersion]:
    """All agents restart for a new format, so a node that has not come back is known only from the disk."""
    cluster = here.cluster
    unseen = (node for node in here.losses.addresses() if not cluster.knows(node) and node not in cluster.left)
    reads = dict.fromkeys(unseen, 0) | formats_by_node(here.swim, cluster)
    nodes = [_describe(here, node, format) for node, format in reads.items()]
    # Several versions may read the same format.
    latest, newest = max(reads.values()), max(version_numbers(node["version"]) for node in nodes)
    for node in nodes:
        node["is_upgraded"] = node["format"] == latest and version_numbers(node["version"]) in ((), newest)
    return sorted(nodes, key=lambda node: (node["name"], node["node"]))


def _describe(here: CommandedNode, node: NodeId, format: int) -> NodeVersion:
    profile, member = here.cluster.profile(node), here.swim.member(node)
    return {
        "node": node,
        "name": here.cluster.display_name(node),
        "status": (Status.DEAD if member is None else member.status).value,
        "version": "" if profile is None else profile.version,
        "format": format,
        "self": node == here.node,
        "is_upgraded": False,
        "kept_until": None,
        "error": "",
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
