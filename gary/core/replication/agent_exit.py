"""Copy the latest writes of this node's groups before its agent exits and its host stays up."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from gary.core.clock import Clock
from gary.core.replication.group import Group
from gary.core.replication.home.successors import must_stop_with_agent

POLL_S = 0.1
FLUSH_S_MAX = 10.0
"""How long the exit waits for the copies. The services and the leases continue meanwhile."""


def prepare_exit(groups: Sequence[Group], clock: Clock, handover_s: float, ready: Callable[[], None]) -> None:
    """Flush ``groups``, and call ``ready``.

    An agent that stays down has ``handover_s`` to stop and hand over the groups that another node may take over.
    The flush comes first, because it shortens the downtime and shows which holders are exiting too.
    """
    flushed_by = clock.now + (handover_s / 2 or FLUSH_S_MAX)
    until = max(flushed_by, clock.now + handover_s)
    flushes = {group: group.home.holds.flush(patience_s=0.0) for group in groups if group.local.voter.is_home}
    freezers = [group.local.deployment.local_slots.freezer for group in groups]
    for freezer in freezers:
        freezer.begin_exit()

    def check(now: float) -> None:
        for group, flush in list(flushes.items()):
            if not flush.is_over and now >= flushed_by:
                flush.end("it took too long")
            if flush.is_over:
                del flushes[group]
                if handover_s and must_stop_with_agent(group.local):
                    group.shut_down()
        is_thawing = any(freezer.is_thawing for freezer in freezers)
        if now < until and (flushes or is_thawing or any(group.is_shutting_down for group in groups)):
            clock.after(POLL_S, check)
        else:
            ready()

    check(clock.now)
