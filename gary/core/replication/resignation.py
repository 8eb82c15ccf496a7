"""Pass a group on from a home that cannot serve it to a holder that can.

1. The home waits, because the fault may end, or appear on the holders too.
2. It flushes while the services run. Nothing is stopped if that fails.
3. It stops the services. If it cannot, it closes their fence.
4. It flushes again, and postpones elections meanwhile.
5. It hands over. If it has not stopped the services or cannot store that, it lets the holders take over.

A home whose data has failed takes no snapshot, and goes to the last step.
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import Protocol

from gary.core.failover.protocol import RENEW_S, WAIT_S, Position
from gary.core.failover.records import RESIGNS_SINCE, Intent, Kind, Stage
from gary.core.replication.fitness import SelfReport, fitness_of, is_worth_moving
from gary.core.replication.flushes import Flush
from gary.core.replication.grades import Fitness, Grade
from gary.core.replication.lease import Lease
from gary.core.replication.participant import Participant
from gary.core.snapshot_requests import StartFromSnapshot
from gary.identity import NodeId
from gary.spec import Partition
from gossip.backoff import Backoff

NOTICE_S = 10.0
"""How long a fault must last. Half of it is enough if the engine answers and the services do not run."""
STOP_S = 12.0
"""How long the services may take to stop before their fence is closed."""
PATIENCE_S = 10.0
"""How long a flush waits while no holder can copy."""
LAST_WRITES_S = 60.0
"""The limit for stopping the services and sending the final snapshot."""
TAKEOVER_S = 3 * WAIT_S
"""How long the home waits for a holder to take over, before it serves again as well as it can."""
PAUSE = Backoff(30.0, 600.0)
"""The pause between two attempts of one node. It doubles for each cause that returns within the longest pause."""
AT_ONCE_MAX = 4
"""How many of a node's groups send their data at the same time, unless their leases are ending."""
NO_BETTER_HOLDER = "no holder would serve it better"
NOT_REPLACEABLE = "no holder can take over until the home can stop the service"


class ResigningHome(Protocol):
    """The part of ``Home`` that a resignation uses."""

    @property
    def is_operating(self) -> bool: ...

    def data_failure(self) -> str: ...

    def ranked_holders(self, since: float) -> list[NodeId]: ...

    def end_operations(self, error: str) -> None: ...

    def flush(self, patience_s: float) -> Flush: ...

    def release(self, target: NodeId, final: Position) -> None: ...


@dataclass(slots=True)
class _Attempt:
    """``is_start_failure``: no check has confirmed the ``cause``.
    ``is_complete``: ``flush`` began after the services had stopped.
    """

    cause: Fitness
    was_running: bool
    is_start_failure: bool
    flush: Flush | None = None
    is_complete: bool = False
    needs_fence: bool = False
    stopping_since: float | None = None
    resigned_at: float | None = None


class Resignation:
    """``waiting``: why the home keeps the group although it has a fault."""

    def __init__(self, group: Participant, lease: Lease, home: ResigningHome) -> None:
        self.waiting = ""
        self._group = group
        self._lease = lease
        self._home = home
        self._attempt: _Attempt | None = None
        self._faulty_since: float | None = None
        self._asked_at = self._ended_at = -math.inf
        self._pauses: dict[str, tuple[float, float]] = {}
        """The length and the end of the last pause, by cause. A new fault does not wait because of earlier ones."""

    @property
    def is_running(self) -> bool:
        return self._attempt is not None

    @property
    def needs_fence(self) -> bool:
        return self._attempt is not None and self._attempt.needs_fence

    @property
    def has_final_snapshot(self) -> bool:
        return self._attempt is not None and self._attempt.is_complete

    @property
    def stopped_for(self) -> str:
        """The fault for which the services must be stopped, or an empty string."""
        attempt = self._attempt
        return "" if attempt is None or attempt.stopping_since is None else attempt.cause.reason

    def advance(self) -> None:
        group, spec = self._group, self._group.spec
        if spec is None or spec.mode is Partition.HOLD or group.saved.stage is Stage.IMPORTING:
            self.end()
            return
        if self._attempt is None:
            self._consider()
        if self._attempt is not None:
            self._continue(self._attempt)
        if group.intent is not Intent.STAYS and group.is_due(self._asked_at + RENEW_S):
            self._asked_at = group.now
            group.send(group.record.nodes, Kind.QUERY)
            group.wake(group.now + RENEW_S)

    def end(self) -> None:
        group = self._group
        if self._attempt is not None:
            self._drop_flush(self._attempt)
            group.is_resigning = False
            self._pauses = {cause: last for cause, last in self._pauses.items() if group.now < last[1] + PAUSE.max_s}
            last = self._pauses.get(self._attempt.cause.reason)
            pause_s = PAUSE.first_s if last is None else PAUSE.after(last[0])
            self._pauses[self._attempt.cause.reason], self._ended_at = (pause_s, group.now + pause_s), group.now
            group.wake(group.now)
        self._attempt, self._faulty_since, self.waiting, group.intent = None, None, "", Intent.STAYS

    # Whether

    def _fault(self) -> Fitness:
        """Return this home's fitness according to its checks. It needs no image or capacity for what runs."""
        group, here = self._group, self._group.here
        obstacle = self._home.data_failure() or group.host_failure() or self._lease_error() or self._start_error()
        if not obstacle and not here.conditions.faults:
            return Fitness()
        return fitness_of(here, group.state, group.slots, here.node, SelfReport(obstacle=obstacle))

    def _lease_error(self) -> str:
        return self._lease.error if len(self._group.record.all_voters) > 1 else ""

    def _start_error(self) -> str:
        store = self._group.store
        return store.errors.get(StartFromSnapshot, "") if self._group.saved.stage is Stage.STARTING else ""

    def _consider(self) -> None:
        group, home, cause = self._group, self._home, self._fault()
        if is_start_failure := cause.grade < Grade.FAULTY:
            cause = Fitness(Grade.UNABLE, group.starts.cause())
        if not cause.reason:
            self.end()
            return
        if self._faulty_since is None:
            self._faulty_since, group.intent = group.now, Intent.MAY_RESIGN
        # The holders of a home that cannot renew its lease take over anyway, and would lose its last writes.
        is_urgent = len(group.record.all_voters) > 1 and not group.now + 2 * RENEW_S < self._lease.until
        is_urgent = is_urgent and bool(group.state_failure or self._lease.error or home.data_failure())
        notice_s = NOTICE_S / 2 if self._can_hand_over() and not (is_start_failure or group.is_running()) else NOTICE_S
        not_before = max(self._ended_at + PAUSE.first_s, self._pauses.get(cause.reason, (0.0, -math.inf))[1])
        due_at = self._faulty_since + RENEW_S if is_urgent else max(self._faulty_since + notice_s, not_before)
        is_free = not ((home.is_operating or group.is_exiting) and self._can_hand_over())
        if not group.is_due(due_at) or not is_free or (is_urgent and self._has_just_ended()):
            return
        if not is_urgent and sum(each.is_resigning for each in group.all_groups()) >= AT_ONCE_MAX:
            return
        is_running = group.is_running() and not (is_start_failure or is_urgent or home.data_failure())
        attempt = _Attempt(cause, is_running, is_start_failure)
        if not self._successors(attempt):
            self.waiting = NO_BETTER_HOLDER
        elif not (self._can_hand_over() or self._can_be_replaced(attempt)):
            self.waiting = NOT_REPLACEABLE
        else:
            if home.is_operating and not group.is_exiting:  # A shutdown waits as long as its handover runs.
                home.end_operations(cause.reason)
            self._attempt, self.waiting, group.intent = attempt, "", Intent.MAY_RESIGN
            group.is_resigning = True
            group.tell(f"passing the service on to another host: {cause.reason}")

    def _has_just_ended(self) -> bool:
        """Whether the voters have had no time for an election since the last attempt postponed it."""
        return self._group.now < self._ended_at + PAUSE.first_s

    def _successors(self, attempt: _Attempt) -> list[NodeId]:
        """Return the holders that would serve better, best first."""
        group = self._group
        reports = filter(None, map(group.report_of, group.record.holders))
        if attempt.is_start_failure and any(report.has_failed_to_start for report in reports):
            return []  # What fails on two hosts is taken to be a broken application.
        return [
            node
            for node in self._home.ranked_holders(since=group.now - 3 * RENEW_S)
            if is_worth_moving(attempt.cause.grade, group.fitness(node).grade, is_running=attempt.was_running)
            # An older node reports no faults, and may have the same one.
            if not attempt.was_running or group.here.cluster.reads(node) >= RESIGNS_SINCE
        ]

    def _can_hand_over(self) -> bool:
        return not (self._group.host_obstacle() or self._home.data_failure())

    def _can_be_replaced(self, attempt: _Attempt) -> bool:
        """Whether the holders can take over while this node keeps its live data, and so does not vote."""
        group = self._group
        if len(group.record.all_voters) == 1:
            is_healing = group.spec is not None and group.spec.mode is Partition.HEAL
            return is_healing and (self._lease.covers_all or not attempt.was_running)
        return group.can_others_elect()

    # How

    def _continue(self, attempt: _Attempt) -> None:
        group = self._group
        if attempt.resigned_at is not None:
            if group.is_due(attempt.resigned_at + TAKEOVER_S):
                self._give_up("no holder has taken over")
        elif group.writes.error or (
            not group.store.has_live_data and (self._home.data_failure() or self._start_error())
        ):
            self._resign(attempt)
        elif not self._successors(attempt):
            self._give_up(NO_BETTER_HOLDER)
        elif attempt.stopping_since is None:
            self._catch_up(attempt)
        else:
            self._send_last_writes(attempt, attempt.stopping_since)

    def _catch_up(self, attempt: _Attempt) -> None:
        if attempt.was_running and attempt.flush is None:
            attempt.flush = self._home.flush(PATIENCE_S)
        elif attempt.was_running and self._fault().grade < Grade.FAULTY:
            self._give_up("the fault has ended")
        elif attempt.flush is not None and attempt.flush.error:
            self._give_up(attempt.flush.error)
        elif attempt.flush is None or attempt.flush.is_over:
            attempt.flush, attempt.stopping_since = None, self._group.now
            self._group.wake(self._group.now)

    def _send_last_writes(self, attempt: _Attempt, since: float) -> None:
        group, lease, has_stopped = self._group, self._lease, self._group.has_stopped()
        if not self._can_hand_over() or (not has_stopped and group.is_due(since + STOP_S)):
            attempt.needs_fence |= lease.covers_all and self._can_be_replaced(attempt)
        is_silent = lease.is_closed if attempt.needs_fence else bool(group.host_obstacle()) and not group.is_running()
        if (has_stopped and not attempt.is_complete) or (is_silent and attempt.flush is None):
            self._drop_flush(attempt)
            patience_s = PATIENCE_S if attempt.was_running else LAST_WRITES_S / 2  # Giving up would lose writes.
            attempt.flush, attempt.is_complete = self._home.flush(patience_s), has_stopped
        flush = attempt.flush
        if error := "it took too long" if group.is_due(since + LAST_WRITES_S) else flush and flush.error:
            if attempt.was_running or attempt.is_start_failure:
                self._give_up(error)
            else:
                self._resign(attempt)
        elif flush is None or flush.position is None or not flush.is_over:
            return
        elif attempt.is_complete and self._can_hand_over():
            self._hand_over(attempt)
        elif is_silent or attempt.is_complete:
            self._resign(attempt)

    def _hand_over(self, attempt: _Attempt) -> None:
        group, final, target = self._group, self._group.store.newest, self._successors(attempt)[0]
        report, is_settled = group.report_of(target), group.is_durable and not group.store.is_busy
        if is_settled and final and final.term == group.record.term and report and report.newest == final:
            if attempt.is_start_failure:
                group.starts.blame()
            self._home.release(target, final)

    def _resign(self, attempt: _Attempt) -> None:
        group = self._group
        if not self._can_be_replaced(attempt):
            self._give_up(NOT_REPLACEABLE)
            return
        attempt.stopping_since = attempt.resigned_at = group.now
        attempt.needs_fence |= self._lease.covers_all or group.saved.is_fenced
        group.intent, group.is_resigning, self._asked_at = Intent.HAS_RESIGNED, False, -math.inf

    def _give_up(self, reason: str) -> None:
        self._group.tell(f"the service stays on this host: {reason}")
        self.end()
        self.waiting = reason

    def _drop_flush(self, attempt: _Attempt) -> None:
        if attempt.flush is not None and not attempt.flush.is_over:
            attempt.flush.end()
