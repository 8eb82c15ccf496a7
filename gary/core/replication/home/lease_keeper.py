"""Decide whether the home renews its lease, closes its fence, or needs neither. ``Lease`` carries that out."""

from __future__ import annotations

import math
from dataclasses import replace

from gary.core.replication.failover.protocol import RENEW_S, reaches_minimum, revise
from gary.core.replication.home.operation_queue import OperationQueue
from gary.core.replication.home.replaced_data import ReplacedData
from gary.core.replication.home.resignation import Resignation
from gary.core.replication.home.snapshot_schedule import SnapshotSchedule
from gary.core.replication.home.successors import must_stop_with_agent, successor_at_shutdown
from gary.core.replication.lease_renewal import Lease
from gary.core.replication.participant import Participant
from gary.spec import Partition

OPEN_S_MAX = 10.0


class LeaseKeeper:
    def __init__(
        self,
        group: Participant,
        lease: Lease,
        schedule: SnapshotSchedule,
        operations: OperationQueue,
        resignation: Resignation,
        replaced: ReplacedData,
    ) -> None:
        self.is_fenced_for_exit = False
        self._group = group
        self._lease = lease
        self._schedule = schedule
        self._operations = operations
        self._resignation = resignation
        self._replaced = replaced
        self._open_by = group.now + OPEN_S_MAX

    def check_exit(self) -> None:
        self.is_fenced_for_exit |= self._must_fence_for_exit()

    def _must_fence_for_exit(self) -> bool:
        """Whether a shutdown cannot stop the services, and no resignation will fence them."""
        group = self._group
        is_stuck = (
            self._operations.shutdown is not None
            and not self._operations.shutdown.is_complete
            and bool(group.host.failure())
        )
        return is_stuck and self._lease.covers_all and must_stop_with_agent(group) and not successor_at_shutdown(group)

    def advance(self, *, is_candidate: bool) -> None:
        group, lease, spec = self._group, self._lease, self._group.spec
        is_alone = group.record.all_voters == {group.here.node}
        is_wanted = spec is not None and spec.mode is Partition.FAILOVER
        if is_wanted:
            lease.require()
        if (self._resignation.is_sending or self.is_fenced_for_exit) and not is_alone:
            lease.postpone_elections()  # A takeover now would lose the writes that are being sent.
        if self._resignation.needs_fence or self.is_fenced_for_exit:
            lease.cut_off()
        elif not group.saved.is_fenced:
            lease.remove_leftover()
        elif is_alone and not is_wanted and group.durable.voter.record.all_voters == {group.here.node}:
            lease.remove()  # No other node can win an election, even if this agent restarts.
        elif not group.host.data_failure() and not group.here.is_expelled and not self._is_store_overdue():
            # A home that cannot serve lets its lease end, so that a holder can take over.
            lease.renew(lambda: None if is_candidate else self._raise_minimum(), self._may_begin_renewal)

    def _may_begin_renewal(self) -> bool:
        """A renewal that makes the last usable copy too old needs proof that this home can still write."""
        group, record = self._group, self._group.record
        if group.host.data_failure():
            return False
        copies = [
            r.newest for r in map(group.peers.report_of, record.holders) if r is not None and r.newest is not None
        ]
        if not copies or not reaches_minimum(record, max(copies)) or group.store.contents is None:
            return True
        within_s = math.inf if group.spec is None else group.spec.settings.max_data_loss_s / 3
        return max(copies).sequence >= self._schedule.minimum(group.now + RENEW_S) or group.writes.confirm(within_s)

    def _is_store_overdue(self) -> bool:
        """Whether opening the store hangs. The minimum cannot rise then, so the lease must end.

        It need not rise while the image is read-only, because the copies then miss no further writes.
        """
        store = self._group.store
        return store.contents is None and not store.read_only_error and self._group.is_due(self._open_by)

    def _raise_minimum(self) -> None:
        group = self._group
        is_known = group.store.contents is not None and (not self._schedule.is_starting or group.is_due(self._open_by))
        # The copies of services that have stopped for a handover do not get older.
        if is_known and not any(each.is_complete and each.stops_services for each in self._operations.handovers):
            minimum = max(self._schedule.minimum(group.now), self._replaced.minimum())
            group.save_voter(revise(group.voter, replace(group.record, minimum=minimum)))
