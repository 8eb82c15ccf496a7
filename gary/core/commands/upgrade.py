"""The cluster's upgrade to a new Gary: which version each node has, and the command that ends the upgrade."""

from __future__ import annotations

from gary import formats
from gary.core.cluster import Cluster
from gary.core.commands.command import Command, Json
from gary.core.commands.node import CommandedNode
from gary.core.commands.node_names import listed
from gary.core.commands.preconditions import check_not_expelled
from gary.errors import CommandError, ErrorCode
from gary.identity import NodeId
from gossip import Member, Status, Swim

OLDER_LISTED_MAX = 8


class UpgradeCommands:
    """Whoever installs Gary on a node upgrades it. ``finish`` states that no node will go back to the older version."""

    def __init__(self, here: CommandedNode) -> None:
        self._node = here

    def upgrade(self, command: Command) -> None:
        command.responder.end(self._progress())

    def finish(self, command: Command) -> None:
        """End the upgrade. This is refused while a known node has an older Gary than another one, or may have."""
        here = self._node
        check_not_expelled(here)
        progress = self._progress()
        older = [node for node in progress["nodes"] if not node["is_upgraded"]]
        if older:
            message = f"not all nodes are upgraded: {listed([*map(_described, older)], OLDER_LISTED_MAX)}"
            hint = "upgrade them first; 'gary expel' is for those that are gone for good"
            raise CommandError(ErrorCode.REFUSED, message, hint)
        here.settle(formats.READS)
        here.persist([], lambda at: command.responder.end(self._progress()))

    def _progress(self) -> Json:
        here = self._node
        reads = readers(here.swim, here.cluster)
        latest = max(reads.values())
        nodes = [self._describe(member, reads[member.node]) for member in here.swim.members() if member.node in reads]
        # Several versions may read the same format.
        newest = max(_numbers(node["version"]) for node in nodes)
        for node in nodes:
            node["is_upgraded"] = node["format"] == latest and _numbers(node["version"]) in ((), newest)
        nodes.sort(key=lambda node: (node["name"], node["node"]))
        return {
            "settled": here.upgrade.settled,
            "format": latest,
            "has_ended": here.upgrade.settled >= latest,
            "nodes": nodes,
        }

    def _describe(self, member: Member, format: int) -> Json:
        cluster = self._node.cluster
        profile = cluster.profile(member.node)
        return {
            "node": member.node,
            "name": cluster.display_name(member.node),
            "status": member.status.value,
            "version": "" if profile is None else profile.version,
            "format": format,
            "self": member.node == self._node.node,
        }


def readers(swim: Swim, cluster: Cluster) -> dict[NodeId, int]:
    """The latest format that each node of the cluster reads, this one's among them; 0 if that is not known."""
    there = (member.node for member in swim.members() if member.status is not Status.LEFT)
    return {node: cluster.reads(node) for node in there if node not in cluster.expelled}


def _numbers(version: str) -> tuple[int, ...]:
    """``(0, 10, 1)`` for ``0.10.1``. Empty for a version of any other form, which is not compared."""
    parts = version.split(".")
    return tuple(map(int, parts)) if all(part.isdecimal() for part in parts) else ()


def _described(node: Json) -> str:
    version = node["version"] or "of a version that is not known here"
    return f"{node['name']} has Gary {version}" + (
        "" if node["status"] == Status.ALIVE else f" and is {node['status']}"
    )
