"""Predict what a replicated group does when only some nodes are up. No IO; the client loads this module too.

``fate_of`` is the only rule. Its callers differ in what they know: the members' reports (``gary what-if``), only the
record (``recorded_group``), or only the nodes that a group could use (``planned_group``).
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from enum import Enum
from typing import NamedTuple

from gary.core.deployments.scheduling.grades import Fitness, Grade
from gary.core.replication.failover.protocol import VOTERS_MAX, VOTERS_MIN, Record
from gary.model.identity import NodeId
from gary.spec import Partition


class Obstacle(Enum):
    """Why a group does not run."""

    FENCED = "it is fenced, because more than half of its voters are lost or cannot write to disk"
    NO_COPY = "no copy of its data survives"
    UNCOPIED = "some of its data is not copied"
    HELD = "partition: hold waits for its host"
    ONLY_VOTER = "too few hosts are left for a failover, which needs three"
    NO_MAJORITY = "too few of its voters survive"
    TOO_OLD = "no surviving copy is recent enough"
    NO_ABLE_HOLDER = "no node with a copy could run it"


class Copy(NamedTuple):
    """A copy that ``is_recent`` may take over without an operator, if the mode allows."""

    node: NodeId
    age_s: int = 0
    is_recent: bool = True
    fitness: Fitness = Fitness()


@dataclass(frozen=True, slots=True)
class GroupFacts:
    """``uncopied``: a sentence about data that no copy has. ``abstaining``: voters that cannot write to disk.

    ``deposed``: former homes that cannot yet tell that their containers have stopped. They grant leases, but no votes.
    """

    mode: Partition
    home: NodeId
    voters: tuple[frozenset[NodeId], ...]
    copies: Sequence[Copy]
    uncopied: str = ""
    abstaining: Collection[NodeId] = ()
    deposed: Collection[NodeId] = ()


class Fate(NamedTuple):
    """Without an ``obstacle`` the group runs: on its home, or else on the ``best`` holder, from the ``newest`` copy."""

    obstacle: Obstacle | None = None
    best: Copy | None = None
    newest: Copy | None = None


def fate_of(group: GroupFacts, up: Collection[NodeId]) -> Fate:
    """Return what happens without an operator if all nodes but those in ``up`` fail at once."""
    record = Record(voters=group.voters)
    voters = {node for node in record.all_voters if node in up and (node == group.home or node not in group.abstaining)}
    if group.home in up:
        return Fate(None if record.has_half(voters) else Obstacle.FENCED)
    if not (copies := [copy for copy in group.copies if copy.node in up]):
        return Fate(Obstacle.NO_COPY)
    newest = min(copies, key=lambda copy: (not copy.is_recent, copy.age_s))
    # The best holder first fetches the newest copy. With ``failover``, the voters stand first.
    best = min(
        copies, key=lambda c: (c.fitness.grade is Grade.UNABLE, c.node not in voters, c.fitness.grade, c != newest)
    )
    is_elected = len(record.all_voters) > 1
    obstacles = {
        Obstacle.UNCOPIED: bool(group.uncopied),
        Obstacle.HELD: group.mode is Partition.HOLD,
        Obstacle.ONLY_VOTER: group.mode is Partition.FAILOVER and not is_elected,
        Obstacle.NO_MAJORITY: is_elected and not record.has_majority(voters.difference(group.deposed)),
        Obstacle.TOO_OLD: not newest.is_recent,
        Obstacle.NO_ABLE_HOLDER: best.fitness.grade is Grade.UNABLE,
    }
    return Fate(next((obstacle for obstacle, applies in obstacles.items() if applies), None), best, newest)


def recorded_group(record: Record, mode: Partition) -> GroupFacts:
    """Describe a group as if every holder had a current copy. So only an obstacle in its fate is certain."""
    return GroupFacts(mode, record.home, record.voters, [Copy(node) for node in sorted(record.holders)])


def planned_group(mode: Partition, hosts: Sequence[NodeId], voting: Collection[NodeId]) -> GroupFacts:
    """Describe a group once it has its copies and voters.

    ``hosts``: the nodes that could run it, its home first. ``voting``: those that could vote.
    """
    home, voters = next(iter(hosts), ""), [*dict.fromkeys((*hosts, *sorted(voting)))][:VOTERS_MAX]
    is_elected = mode is Partition.FAILOVER and len(voters) >= VOTERS_MIN
    return GroupFacts(mode, home, (frozenset(voters if is_elected else [home]),), [*map(Copy, hosts[1:])])


def planned_obstacle(mode: Partition, hosts: Sequence[NodeId], voting: Collection[NodeId]) -> Obstacle | None:
    """Return why a ``planned_group`` would not survive the loss of its home."""
    group = planned_group(mode, hosts, voting)
    return fate_of(group, {*hosts, *voting} - {group.home}).obstacle
