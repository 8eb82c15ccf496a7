"""Say what the replicated groups lose when a node leaves, is expelled or goes down after a drain. No IO."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

from gary.core.commands.node_interface import CommandedNode
from gary.core.commands.node_names import listed
from gary.core.commands.preconditions import may_view
from gary.core.deployments.volumes.data_mounts import data_left_behind
from gary.core.replication.prediction import Obstacle, fate_of, planned_obstacle, recorded_group
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import NodeId
from gary.model.promotion_hints import promotion_hint
from gary.spec import Partition
from gary.text.shell_commands import shell_command

if TYPE_CHECKING:
    from gary.core.replication.participant import Participant


class GroupWithout:
    """One group as it would be without ``node``, given the nodes that are up now."""

    def __init__(self, group: Participant, node: NodeId) -> None:
        record, alive = group.record, group.here.cluster.alive
        up = {each for each in record.nodes if each in alive and each != node}
        is_elected = len(record.all_voters) > 1
        self.deployment = group.deployment
        self.name = f"{group.deployment.name}/{group.saved.store.name}"
        self.absent_voters = sorted(map(group.name, record.all_voters - up - {node}))
        self.is_home = node == record.home
        self.has_home = record.home in up
        mode = Partition.FAILOVER if is_elected or group.spec is None else group.spec.mode
        obstacle = fate_of(recorded_group(record, mode), up).obstacle
        is_voter = is_elected and node in record.all_voters
        lacks_votes_too = obstacle is Obstacle.NO_COPY and not record.has_majority(up)
        self.lacks_majority = is_voter and (obstacle in (Obstacle.FENCED, Obstacle.NO_MAJORITY) or lacks_votes_too)
        self.lacks_copy = node in (record.home, *record.holders) and obstacle is Obstacle.NO_COPY
        self.is_held = self.is_home and obstacle in (Obstacle.HELD, Obstacle.ONLY_VOTER)
        self.slots = group.slots
        self.fails_over = self.is_home and obstacle is None and not data_left_behind(group.state, group.slots)
        able = up.union(each for each in alive if (room := group.here.cluster.room(each)) and room.accepting)
        self.lacks_third_node = is_voter and planned_obstacle(Partition.FAILOVER, sorted(able - {node}), ()) is not None

    @property
    def outage(self) -> str:
        """Why the group would not run, or an empty string."""
        if self.lacks_copy:
            return f"{self.name} cannot run: there is no reachable copy of its data"
        if self.lacks_majority:
            absent = f" without {listed(self.absent_voters)}" if self.absent_voters else ""
            return f"{self.name} cannot run: its voters have no majority{absent}"
        return f"{self.name} cannot run: it does not fail over" if self.is_held else ""

    @property
    def warning(self) -> str:
        """What the permanent loss of the node means for the group, and the remedy; empty if nothing changes."""
        if self.lacks_copy:
            return f"{self.outage}; bring back a host that has one, or restore a backup"
        if self.outage:
            return f"{self.outage}; {promotion_hint(self.name, needs_force=True)}"
        if self.lacks_third_node:
            return f"{self.name} cannot fail over until the cluster has three nodes that are up and not drained"
        return ""


def groups_without(here: CommandedNode, node: NodeId, operator: object = None) -> Iterator[GroupWithout]:
    """Yield this node's groups in which ``node`` has a part, except those that ``operator`` has no access to."""
    for local in (group.local for group in here.replicator.all_groups()):
        is_active = local.spec is not None and not local.record.is_ended and not local.state.is_removed
        if is_active and node in local.record.nodes and may_view(here, operator, local.state):
            yield GroupWithout(local, node)


def expulsion_warnings(here: CommandedNode, node: NodeId, operator: object, check: str) -> list[str]:
    """Return what the groups lose. An expulsion is never refused, because the node may be compromised.

    ``check``: the command that covers the applications which this node does not store.
    """
    warnings = [group.warning for group in groups_without(here, node, operator) if group.warning]
    publication = here.swim.publication(node)
    if publication is not None and not all(id in here.deployments for id in publication.advertisement.names):
        name = here.cluster.display_name(node)
        warnings.append(f"this node cannot check all applications of {name}; see: {check}")
    return warnings


def check_may_leave(here: CommandedNode, *, abandons_data: bool) -> None:
    """Raise ``CommandError`` if a group could not run without this node."""
    for group in groups_without(here, here.node):
        if group.lacks_copy and (abandons_data or group.is_home):
            continue  # ``--abandon-data`` decides about a home's own data.
        if not (group.lacks_copy or group.lacks_majority):
            continue
        if not (group.has_home or group.is_home):
            hint = f"bring back its home; or, {promotion_hint(group.name, needs_force=True)}"
        elif lost := [
            name for name in group.absent_voters if name in map(here.cluster.display_name, here.cluster.away())
        ]:
            hint = f"bring back {lost[0]}; if it is lost, run: {shell_command('gary expel {}', lost[0])}"
        else:
            hint = "its voters are being changed; try again in a few seconds"
        raise CommandError(ErrorCode.REFUSED, f"cannot leave: without this node, {group.outage}", hint)
