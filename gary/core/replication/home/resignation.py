"""Pass a group on from a home that cannot serve it to a holder that can.

The home first waits, because the fault may end, or appear on the holders too. It then tries a handover, which differs
from a move in two ways. If it cannot stop the services, it closes their fence. If it has not stopped them or cannot
store its state, it names no successor, and lets the holders take over. Until then it postpones their elections.

A home whose data has failed takes no snapshot, and lets the holders take over at once. One whose disk is full leaves
only with its last writes. One whose engine or disk works again keeps the group, unless a holder may have taken over.

A home whose lease is ending waits only 3 s before it begins.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable

from gary.core.deployments.containers.outages import ENGINE_FAILOVER_S
from gary.core.deployments.scheduling.grades import Fitness, Grade
from gary.core.deployments.scheduling.loopback_hosts import stays_on
from gary.core.io.snapshot_requests import StartFromSnapshot, TakeSnapshot
from gary.core.replication.failover.protocol import RENEW_S, WAIT_S, Position
from gary.core.replication.failover.records import Intent, Kind, LiveStage
from gary.core.replication.fitness import SelfReport, fitness_of, is_worth_moving, port_conflict
from gary.core.replication.home.handover import (
    RESIGN_WHILE_DOWN,
    RESIGN_WHILE_SERVING,
    RESIGN_WITHOUT_LOSS,
    Handover,
    OnFailure,
)
from gary.core.replication.home.operation_queue import OperationQueue
from gary.core.replication.home.successors import ranked_holders
from gary.core.replication.lease_renewal import Lease
from gary.core.replication.operations import AddHold, Phase
from gary.core.replication.participant import Participant
from gary.model.identity import NodeId
from gary.spec import Partition
from gossip.backoff import Backoff

NOTICE_S = 10.0
"""How long a fault must last. Half of it is enough if the engine answers and the services do not run."""
FULL_NOTICE_S = 20.0
"""How long a disk must stay full, and how long the host's checks get to notice that it has space again."""
STOP_S = 12.0
"""How long the services may take to stop before their fence is closed."""
TAKEOVER_S = 3 * WAIT_S
"""How long the home waits for a holder to take over, before it serves again as well as it can."""
PAUSE = Backoff(30.0, 600.0)
"""The pause between two attempts of one node. It doubles for each cause that returns within the longest pause."""
AT_ONCE_MAX = 4
"""How many of a node's groups send their data at the same time, unless their leases are ending."""
NO_BETTER_HOLDER = "no holder would serve it better"
NOT_REPLACEABLE = "no holder can take over until the home can stop the service"


class Resignation:
    """Decides whether and when the home resigns. ``waiting``: why it keeps the group although it has a fault."""

    def __init__(
        self,
        group: Participant,
        lease: Lease,
        operations: OperationQueue,
        add_hold: AddHold,
        all_on_node: Callable[[], Iterable[Resignation]],
    ) -> None:
        self.waiting = ""
        self._all_on_node = all_on_node
        self._group = group
        self._lease = lease
        self._operations = operations
        self._add_hold = add_hold
        self._attempt: _Attempt | None = None
        self._faulty_since: float | None = None
        self._asked_at = self._ended_at = self._lacked_space_at = -math.inf
        self._pauses: dict[str, tuple[float, float]] = {}
        """The length and the end of the last pause, by cause. A new fault does not wait because of earlier ones."""

    @property
    def is_running(self) -> bool:
        return self._attempt is not None

    @property
    def is_sending(self) -> bool:
        """Whether an attempt is still bringing the last writes to a holder."""
        return self._attempt is not None and self._attempt.phase is not Phase.COMMITTED

    @property
    def needs_fence(self) -> bool:
        return self._attempt is not None and self._attempt.needs_fence

    @property
    def stopped_for(self) -> str:
        """The fault for which the services must be stopped, or an empty string."""
        attempt = self._attempt
        return attempt.cause.reason if attempt is not None and attempt.stops_services else ""

    def advance(self) -> None:
        group, spec = self._group, self._group.spec
        if spec is None or spec.mode is Partition.HOLD or group.saved.stage is LiveStage.IMPORTING:
            if self._attempt is not None:
                self._attempt.end()
            self.forget_fault()
            return
        if self._attempt is None:
            self._consider()
        if self._attempt is not None:
            self._attempt.advance()
        if group.outbox.intent is not Intent.STAYS and group.is_due(self._asked_at + RENEW_S):
            self.announce()

    def announce(self) -> None:
        """Tell the group's nodes about the home's intent, and ask for their fitness."""
        group = self._group
        self._asked_at = group.now
        group.send(group.record.nodes, Kind.QUERY)
        group.wake(group.now + RENEW_S)

    def forget_fault(self) -> None:
        """Begin the wait again, unless an attempt is running."""
        if self._attempt is None:
            self._faulty_since, self.waiting = None, ""
            self._group.outbox.note_intent(Intent.STAYS)

    def note_ended(self, attempt: _Attempt) -> None:
        group, cause = self._group, attempt.cause.reason
        self._pauses = {each: last for each, last in self._pauses.items() if group.now < last[1] + PAUSE.max_s}
        pause_s = PAUSE.after(self._pauses[cause][0]) if cause in self._pauses else PAUSE.first_s
        if not attempt.has_recovered:
            self._pauses[cause] = pause_s, group.now + pause_s
        self._ended_at = group.now
        self._attempt = None
        self.forget_fault()
        self.waiting = attempt.error

    def fault(self) -> Fitness:
        """Return this home's fitness according to its checks. It needs no image or capacity for what runs."""
        group, here = self._group, self._group.here
        obstacle = group.host.data_failure() or group.host.failure() or self._lease_error() or self._start_error()
        obstacle = obstacle or group.store.space_error or self._port_conflict()
        if not obstacle and not here.conditions.faults:
            return Fitness()
        return fitness_of(here, group.state, group.slots, here.node, SelfReport(obstacle=obstacle))

    def _port_conflict(self) -> str:
        """While a replica is scaled down, another one may take over on its home. That one keeps the host port."""
        group, node = self._group, self._group.here.node
        is_promised = any(promise.slot in group.slots for promise in group.state.promises_of(node))
        return "" if is_promised else port_conflict(group.state, group.slots, node)

    def _lease_error(self) -> str:
        return self._lease.error if len(self._group.record.all_voters) > 1 else ""

    def _start_error(self) -> str:
        store = self._group.store
        return store.errors.get(StartFromSnapshot, "") if self._group.saved.stage is LiveStage.STARTING else ""

    def is_engine_at_fault(self) -> bool:
        group = self._group
        return bool(group.host.failure()) and not (group.host.state_failure or group.host.data_failure())

    def lacks_space(self) -> bool:
        """Whether the agent or the services cannot write, although the data is intact."""
        return (
            bool(self._group.host.state_failure or self._group.store.space_error)
            and not self._group.host.data_failure()
        )

    def has_lost_data(self) -> bool:
        """Whether the home cannot take another snapshot."""
        has_failed = bool(self._group.host.data_failure() or self._start_error())
        return bool(self._group.writes.error) or (has_failed and not self._group.store.has_live_data)

    def can_hand_over(self) -> bool:
        """Whether the home can stop the services, take their final snapshot and store its state."""
        return not (self._group.host.container_obstacle() or self._group.host.data_failure())

    def _consider(self) -> None:
        """Begin an attempt if this host has a fault, the fault has lasted, and nothing else must go first."""
        group, cause = self._group, self.fault()
        # The checks do not find every fault. Services that keep failing to start may work on another host.
        if is_start_failure := cause.grade < Grade.FAULTY:
            cause = Fitness(Grade.UNABLE, group.starts.cause())
        if not cause.reason:
            self.forget_fault()
            return
        if self.lacks_space():
            self._lacked_space_at = group.now
        if self._faulty_since is None:
            self._faulty_since = group.now
            group.outbox.note_intent(Intent.MAY_RESIGN)  # The holders check whether they have the same fault.
        # The last attempt has postponed elections, so the voters get time for one before the next.
        rested_at = self._ended_at + PAUSE.first_s
        if self._is_losing_lease():
            # Waiting would lose the last writes. The holders get only the time to report their fitness.
            is_due = group.is_due(self._faulty_since + RENEW_S) and group.now >= rested_at
        else:
            # An attempt stops the services, so a cause that keeps returning is acted on less and less often.
            _, paused_until = self._pauses.get(cause.reason, (0.0, -math.inf))
            noticed_at = self._faulty_since + self._notice_s(is_start_failure=is_start_failure)
            if self.can_hand_over() and not self.lacks_space():
                noticed_at = max(noticed_at, self._lacked_space_at + FULL_NOTICE_S)
            is_due = group.is_due(max(noticed_at, rested_at, paused_until)) and not self._is_node_busy()
        # An operation or an exit that can still reach its end goes first.
        is_home_busy = (self._operations.is_running or group.is_exiting) and self.can_hand_over()
        if is_due and not is_home_busy:
            self._begin(cause, is_start_failure=is_start_failure)

    def _notice_s(self, *, is_start_failure: bool) -> float:
        """Return how long the fault must last. The more a needless attempt would cost, the longer that is."""
        group = self._group
        if self.is_engine_at_fault() and group.host.is_running() and not group.here.engines.exited(group.deployment.id):
            return ENGINE_FAILOVER_S  # The engine may be restarting with live-restore, while the services work.
        if self.lacks_space() and group.host.is_running():
            return FULL_NOTICE_S
        if self.can_hand_over() and not is_start_failure and not group.host.is_running():
            return NOTICE_S / 2  # The services are down anyway, and a handover loses nothing.
        return NOTICE_S

    def _is_node_busy(self) -> bool:
        """A fault hits all groups of a host. If all sent their data at once, each would be stopped for longer."""
        return sum(each.is_sending for each in self._all_on_node()) >= AT_ONCE_MAX

    def _begin(self, cause: Fitness, *, is_start_failure: bool) -> None:
        """Begin an attempt, unless it could only stop the services without another host continuing them."""
        group, operations = self._group, self._operations
        # A running container is of no use if it keeps failing, is about to be fenced, or has lost its data.
        is_serving = group.host.is_running() and not (
            is_start_failure or self._is_losing_lease() or group.host.data_failure()
        )
        attempt = _Attempt(self, group, self._lease, self._add_hold, cause, is_serving, is_start_failure)
        if not attempt.successors():
            self.waiting = NO_BETTER_HOLDER
        elif not (self.can_hand_over() or attempt.can_be_replaced()):
            self.waiting = NOT_REPLACEABLE
        else:
            if operations.is_running and not group.is_exiting:  # A shutdown continues if the attempt fails.
                operations.cancel(cause.reason)
            if self.lacks_space():
                group.store.forget_failure(TakeSnapshot)  # The snapshots of a handover may use the reserve.
            operations.interrupt_with(attempt)
            self._attempt, self.waiting = attempt, ""
            group.outbox.note_intent(Intent.MAY_RESIGN)  # Cancelling the operations has reset it.
            group.tell(f"passing the service on to another host: {cause.reason}")

    def _is_losing_lease(self) -> bool:
        """Whether the holders are about to take over anyway, which would lose the last writes."""
        group, lease = self._group, self._lease
        is_ending = len(group.record.all_voters) > 1 and not group.now + 2 * RENEW_S < lease.until
        return is_ending and bool(group.host.state_failure or lease.error or group.host.data_failure())


class _Attempt(Handover):
    """The handover of a resignation. It chooses its target last, from the holders that would serve better.

    ``was_serving``: the services worked when it began. ``is_start_failure``: no check has confirmed the ``cause``.
    """

    def __init__(
        self,
        resignation: Resignation,
        group: Participant,
        lease: Lease,
        add_hold: AddHold,
        cause: Fitness,
        was_serving: bool,
        is_start_failure: bool,
    ) -> None:
        when_down = RESIGN_WITHOUT_LOSS if is_start_failure or resignation.lacks_space() else RESIGN_WHILE_DOWN
        super().__init__(group, add_hold, RESIGN_WHILE_SERVING if was_serving else when_down)
        self.cause = cause
        self.needs_fence = False
        self._resignation = resignation
        self._lease = lease
        self._was_serving = was_serving
        self._is_start_failure = is_start_failure
        self._is_engine_failure = resignation.is_engine_at_fault()
        self._is_for_space = resignation.lacks_space()
        self._resigned_at = math.inf

    @property
    def has_recovered(self) -> bool:
        """Whether the attempt has lost its cause. After a commit, only a lease shows that no holder has taken over."""
        may_resume = self.phase is not Phase.COMMITTED or len(self._group.record.all_voters) > 1
        has_space = self._is_for_space and not self._resignation.lacks_space()
        return (self._is_engine_failure or has_space) and may_resume and self._resignation.can_hand_over()

    @property
    def stops_services(self) -> bool:
        return super().stops_services and not self.has_recovered

    def reason_to_stop(self) -> str:
        return f"stopped to continue on another host: {self.cause.reason}"

    @property
    def pauses_snapshots(self) -> bool:
        """Services that cannot be stopped are fenced, so they acknowledge no more writes."""
        return self.stops_services

    def successors(self) -> list[NodeId]:
        """Return the holders that would serve better, best first."""
        group = self._group
        reports = filter(None, map(group.peers.report_of, group.record.holders))
        if self._is_start_failure and any(report.has_failed_to_start for report in reports):
            return []  # What fails on two hosts is taken to be a broken application.
        is_host_working = self._was_serving or self._is_start_failure
        if is_host_working and stays_on(group.state, group.here.node, group.slots[0]):
            return []  # No holder serves the programs on this host.
        return [
            node
            for node in ranked_holders(group, since=group.now - 3 * RENEW_S)
            if is_worth_moving(self.cause.grade, group.fitness(node).grade, is_running=self._was_serving)
        ]

    def can_be_replaced(self) -> bool:
        """Whether the holders can take over while this node keeps its live data, and so does not vote."""
        group = self._group
        if len(group.record.all_voters) == 1:
            is_healing = group.spec is not None and group.spec.mode is Partition.HEAL
            return is_healing and (self._lease.covers_all or not self._was_serving)
        return group.peers.can_others_elect()

    def advance(self) -> None:
        if self.has_recovered:
            self._give_up(
                "its container engine has returned" if self._is_engine_failure else "its disk has space again"
            )
        elif self.phase is Phase.COMMITTED:
            if self._group.is_due(self._resigned_at + TAKEOVER_S):
                self._give_up("no holder has taken over")
        elif self._resignation.has_lost_data():
            self._resign()
        else:
            super().advance()

    def _reason_to_give_up(self) -> str:
        if not self.successors():
            return NO_BETTER_HOLDER
        if self.phase is not Phase.CATCHING_UP or self.hold is None:
            return ""
        return "the fault has ended" if self._resignation.fault().grade < Grade.FAULTY else self.hold.error

    def _catch_up(self) -> bool:
        """Services that work are stopped only once a copy has been seen to succeed."""
        if self._was_serving and self.hold is None:
            self._ask_for_snapshot()
        return self.hold is None or self.hold.is_over

    def _send_last_writes(self) -> None:
        group, has_stopped = self._group, self._group.host.has_stopped()
        if not self._resignation.can_hand_over() or (not has_stopped and group.is_due(self._stopping_since + STOP_S)):
            self.needs_fence |= self._lease.covers_all and self.can_be_replaced()
        if self.hold is None and not has_stopped and self._is_silent():
            self._ask_for_snapshot()
        super()._send_last_writes()

    def _is_silent(self) -> bool:
        """Whether the services acknowledge no more writes, although they are not known to have stopped."""
        group = self._group
        return (
            self._lease.is_closed
            if self.needs_fence
            else bool(group.host.container_obstacle()) and not group.host.is_running()
        )

    def _finish(self) -> None:
        is_copied = self.hold is not None and self.hold.position is not None and self.hold.is_over
        if is_copied and self.is_complete and self._resignation.can_hand_over():
            self._release_to(self.successors()[0])
        elif is_copied and (self.is_complete or self._is_silent()):
            self._resign()

    def _release(self, target: NodeId, final: Position) -> None:
        if self._is_start_failure:
            self._group.starts.blame()
        super()._release(target, final)

    def _fail(self, error: str) -> None:
        if self._rules.on_failure is OnFailure.RESIGN:
            self._resign()
        else:
            self._give_up(error)

    def _resign(self) -> None:
        """Let the holders take over. They may do so from the moment they hear of it, so this commits."""
        group = self._group
        if not self.can_be_replaced():
            self._give_up(NOT_REPLACEABLE)
            return
        self.phase, self._resigned_at = Phase.COMMITTED, group.now
        self.needs_fence |= self._lease.covers_all or group.saved.is_fenced
        group.outbox.note_intent(Intent.HAS_RESIGNED)
        self._resignation.announce()

    def _give_up(self, error: str) -> None:
        self._group.tell(f"the service stays on this host: {error}")
        self.end(error)

    def _clean_up(self) -> None:
        super()._clean_up()
        self._resignation.note_ended(self)
