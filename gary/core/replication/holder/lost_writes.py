"""Bound the writes that a node loses when it takes over from a snapshot.

A new home estimates the lost writes from the age of its snapshot, which compares the wall clocks of two hosts. The old
home has not served for all of that time. If the voters have waited, its last lease began at least 17 s before the
election, which gives two bounds:

- If the old home went down, it did so before its next renewal. The loss is at most the age minus 14 s.
- If it was only cut off, it may have served until the lease ended. The loss is at most the age minus 2 s.

With ``heal``, an idle home confirms its copies only about once a minute by default, so the bound can be that high.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import TYPE_CHECKING

from gary.core.replication.failover.protocol import LEASE_S, RENEW_S, WAIT_S, Position, Record
from gary.core.replication.failover.records import GroupEntry, Takeover
from gary.core.replication.store.history import is_in_lineage

if TYPE_CHECKING:
    from gary.core.replication.participant import Participant


def missed_s(group: Participant, base: Position) -> float:
    """Return for how long the snapshot at ``base`` may have been missing writes."""
    taken_s = {each.position: each.taken_s for each in group.store.snapshots}
    replaced_s = replaced_at_s(group.record, group.state.data.group_entries.get(group.id), taken_s, base)
    return max(group.store.age_s(base), group.here.clock.wall_s() - replaced_s)


def replaced_at_s(record: Record, entry: GroupEntry | None, taken_s: Mapping[Position, float], base: Position) -> float:
    """Return the earliest Unix time at which a later home than that of ``base`` may have begun, or infinity.

    A former home may have served on during a partition, but has none of its successors' writes.
    ``taken_s``: the times of the known snapshots, including ``base``.
    """
    if base.term >= record.term:
        return math.inf
    takeover = entry.takeover if entry and entry.record.term == record.term else None
    is_next = all(each.term.candidate == record.home for each in record.ancestors if each.term > base.term)
    if takeover and is_next and takeover.former_home == base.term.candidate:
        return takeover.at_s
    # A promotion records no time. No home has begun before a snapshot from which its data descends.
    return taken_s[max((each for each in taken_s if is_in_lineage(record, each)), default=min(taken_s))]


def takeover_from(group: Participant, base: Position, *, has_waited: bool) -> Takeover:
    """Bound the writes that the snapshot at ``base`` lacks. The time since the home stopped serving does not count.

    Its last lease began ``WAIT_S`` ago or earlier. A home that went down did so before the next renewal.
    """
    cluster, home, age_s = group.here.cluster, group.record.home, missed_s(group, base)
    fenced_s = WAIT_S - LEASE_S if has_waited else 0.0
    if has_waited:
        down_s = WAIT_S - RENEW_S
    elif home in cluster.alive or base.term < group.record.term:
        down_s = 0.0  # A home of whose term this node has no copy may have begun after this node last heard it.
    else:
        down_s = group.now - cluster.missing_since(home)
    lost_s, if_down_s = (max(1, math.ceil(age_s - each)) for each in (fenced_s, down_s))
    return Takeover(home, max(0, int(group.here.clock.wall_s())), lost_s, if_down_s)
