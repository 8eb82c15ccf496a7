"""Decide which snapshots a node deletes. No IO.

A snapshot is deleted only if one that stays descends from it. So writes that lost out in a failover are never deleted.

A higher position does not imply that a snapshot contains a lower one: the old home may have written more after the copy
from which the new home started. Each term therefore lists its *ancestors*, the positions at which earlier terms ended
for its data. The list keeps 32 terms. An older snapshot counts as diverged, which errs towards keeping it.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Mapping, Sequence
from itertools import accumulate, pairwise

from gary.core.replication.failover.protocol import Position, Record, descends, first_term
from gary.core.replication.failover.records import SavedGroup, Snapshot
from gary.model.identity import NodeId

HISTORY_MAX = 16
"""The most snapshots in a node's history, apart from those that it must keep."""
JOB_MARGIN_S = 1.0
"""A snapshot is dated a moment before it is taken, and a job by the clock of another host."""


def last_of_each_line(snapshots: Sequence[Snapshot]) -> list[Snapshot]:
    """Return the snapshots from which no other one descends."""
    return [
        snapshot
        for snapshot in snapshots
        if not any(
            other is not snapshot and descends(other.position, other.ancestors, snapshot.position)
            for other in reversed(snapshots)  # The newest descends from most, which ends the search.
        )
    ]


def is_in_lineage(record: Record, position: Position) -> bool:
    """Whether the data of the record's home developed from the snapshot at ``position``."""
    return position.term == record.term or descends(Position(record.term), record.ancestors, position)


def last_before(taken_s: Mapping[Position, float], record: Record, job_s: float) -> Position | None:
    """Return the last snapshot that has no write of a job that started at ``job_s``, and was not abandoned."""
    earlier = (each for each, at_s in taken_s.items() if at_s + JOB_MARGIN_S <= job_s)
    return max((each for each in earlier if is_in_lineage(record, each) or is_former(record, each)), default=None)


def is_former(record: Record, position: Position) -> bool:
    """Whether the group has ended since the snapshot at ``position``, as it does in a restart."""
    return record.is_ended or position.term < first_term(record)


def before_jobs(snapshots: Sequence[Snapshot], saved: SavedGroup) -> dict[Position, tuple[str, float]]:
    """Return the last snapshot before each job that has started on this node, with that start."""
    taken_s = {each.position: each.taken_s for each in snapshots} if saved.job_starts else {}
    return {at: start for start in saved.job_starts if (at := last_before(taken_s, saved.voter.record, start[1]))}


def before_new_homes(positions: Collection[Position], record: Record) -> dict[Position, NodeId]:
    """Return the last snapshot that is left of each former home, with the node that has continued its data."""
    return {
        max(own): later.term.candidate
        for end, later in pairwise((*record.ancestors, Position(record.term)))
        if end.term.candidate != later.term.candidate
        if (own := [each for each in positions if descends(end, (), each)])
    }


def sources_at(snapshots: Sequence[Snapshot], position: Position) -> tuple[str, ...] | None:
    """Return the volumes and paths of the data that developed from ``position``, or None if no snapshot has them."""
    later = (s for s in reversed(snapshots) if s.sources is not None and descends(s.position, s.ancestors, position))
    return next((snapshot.sources for snapshot in later), None)


def kept_snapshots(snapshots: Sequence[Snapshot], saved: SavedGroup) -> list[Snapshot]:
    """Return the snapshots that stay until an operator removes them: diverged ones, and those that were set aside.

    So does one from before a job once the group has ended, because removing a bad migration restarts the group.
    """
    record, node = saved.voter.record, saved.voter.node
    kept = {s.position for s in last_of_each_line(snapshots) if not is_in_lineage(record, s.position)}
    kept.update(each for each in before_jobs(snapshots, saved) if is_former(record, each))
    return [s for s in snapshots if s.kept_on == node or s.position in kept]


def why_kept(snapshot: Snapshot, record: Record) -> str:
    """Describe one of ``kept_snapshots``. In a failover, another node has continued from the same earlier data."""
    own = {each.term for each in (*snapshot.ancestors, snapshot.position)}
    terms = [*(each.term for each in record.ancestors), record.term]
    continued = [later for earlier, later in pairwise(terms) if earlier in own]
    if continued and continued[-1].candidate != snapshot.position.term.candidate:
        return snapshot.reason or "writes that lost out in a failover"
    return snapshot.reason or "earlier data that the service no longer uses"


def replaced(snapshots: Sequence[Snapshot], node: NodeId, is_damaged: Callable[[Position], bool]) -> list[Snapshot]:
    """Return the damaged snapshots from which an intact one descends. They share no space with it."""
    return [
        snapshot
        for snapshot in snapshots
        if is_damaged(snapshot.position) and snapshot.kept_on != node
        if any(not is_damaged(s.position) and descends(s.position, s.ancestors, snapshot.position) for s in snapshots)
    ]


def surplus(
    snapshots: Sequence[Snapshot],
    node: NodeId,
    needed: Collection[Position],
    limit_bytes: float,
    preferred: Collection[Position] = (),
) -> list[Snapshot]:
    """Return the snapshots to delete so that the history fits ``limit_bytes``. ``snapshots`` is sorted by position.

    ``needed``: the snapshots that transfers and backups use. Older snapshots are spaced further apart, except that
    the ``preferred`` ones are deleted only for their size.
    """
    last = last_of_each_line(snapshots)
    history = [s for s in snapshots if s not in last and s.kept_on != node and s.position not in needed]
    doomed: list[Snapshot] = []
    while history:
        if not limit_bytes or _occupied_bytes([*history, snapshots[-1]]) > limit_bytes:
            doomed.append(history.pop(0))
        elif len(history) > HISTORY_MAX:
            doomed.append(history.pop(_most_redundant([*history, snapshots[-1]], preferred)))
        else:
            break
    return doomed


def _occupied_bytes(snapshots: Sequence[Snapshot]) -> int:
    """Estimate the space of all but the last snapshot: each keeps what was overwritten until the next one."""
    return sum(min(a.size_bytes, max(0, b.written_bytes - a.written_bytes)) for a, b in pairwise(snapshots))


def ages_s(snapshots: Sequence[Snapshot]) -> list[float]:
    """Return how long before the last snapshot each one was taken, even if the wall clock was set in between."""
    times_s = list(accumulate((_interval_s(*pair) for pair in pairwise(snapshots)), initial=0.0))
    return [times_s[-1] - each for each in times_s]


def _interval_s(earlier: Snapshot, later: Snapshot) -> float:
    """Prefer the home's monotonic clock. Across a boot it may give too little, which only makes snapshots younger."""
    begin_s, end_s = earlier.monotonic_s, later.monotonic_s
    is_same_home = earlier.position.term.candidate == later.position.term.candidate
    if is_same_home and begin_s is not None and end_s is not None and begin_s <= end_s:
        return end_s - begin_s
    return max(0.0, later.taken_s - earlier.taken_s)


def _most_redundant(snapshots: Sequence[Snapshot], preferred: Collection[Position]) -> int:
    """Return the index of the inner snapshot whose removal leaves the smallest gap for its age."""
    ages = ages_s(snapshots)

    def gap(index: int) -> float:
        if snapshots[index].position in preferred:
            return math.inf
        return (ages[index - 1] - ages[index + 1]) / ages[index] if ages[index] > 0 else -math.inf

    return min(range(1, len(snapshots) - 1), key=gap)
