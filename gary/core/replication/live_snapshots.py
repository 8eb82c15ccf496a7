"""Take a snapshot of a group's live data, with its position and its note."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

from gary.core.io.snapshot_requests import TakeSnapshot
from gary.core.replication.failover.protocol import Position, Term
from gary.core.replication.failover.records import Snapshot, note_of
from gary.core.replication.participant import Participant


def next_position(group: Participant, term: Term) -> Position:
    taken = (snapshot.position.sequence + 1 for snapshot in group.store.snapshots if snapshot.position.term == term)
    return Position(term, max((group.record.minimum if group.record.term == term else 0, *taken)))


def take_snapshot(
    group: Participant,
    term: Term,
    done: Callable[[Position], None],
    kept_for: str = "",
    *,
    is_routine: bool = False,
    may_use_reserve: bool = False,
    taken_s: float = 0.0,
) -> None:
    """Take the next snapshot of ``term`` if the store is ready for it. With ``kept_for``, it is never thinned.

    ``taken_s``: its date, if the data is older than the present.
    """
    taken_s = taken_s or float(group.here.clock.wall_s())
    position = next_position(group, term)
    earlier = (snapshot.ancestors for snapshot in group.store.snapshots if snapshot.position.term == term)
    ancestors = group.record.ancestors if group.record.term == term else next(earlier, ())
    snapshot = Snapshot(position, ancestors, taken_s, kept_for and group.here.node, kept_for)
    versions = group.saved.versions if group.voter.live is not None else ()
    note = note_of(replace(snapshot, sources=group.sources, monotonic_s=float(group.now), versions=versions))
    began_at = group.now

    def taken() -> None:
        group.writes.note_written(began_at)
        done(position)

    group.store.change(TakeSnapshot(group.saved.store, snapshot.name, note, is_routine, may_use_reserve), taken)
