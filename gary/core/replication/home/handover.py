"""Pass a group on to a holder without losing a write: for a move, a shutdown or a resignation.

1. ``CATCHING_UP``: the holder copies while the services run, so that the final snapshot is small.
2. ``STOPPING``: the home stops the services. If that takes long, the holder copies what they write meanwhile.
3. ``FINAL_SNAPSHOT``: it takes a snapshot, and waits until the holder has it.
4. ``COMMITTED``: it names the holder as its successor, and gives up its live data.

The kinds of handover differ in their ``Rules``, and in their target. That of a move is named at the start. A
resignation takes a fitter holder. A shutdown takes the best holder, and none with ``hold``.

A shutdown without a target still stops the services, and sends the final snapshot to all holders. If it cannot stop
them, it closes the fence and flushes.
"""

from __future__ import annotations

import math
from abc import abstractmethod
from collections.abc import Collection
from dataclasses import replace
from enum import Enum, auto
from typing import NamedTuple

from gary.core.deployments.scheduling.grades import Grade
from gary.core.deployments.scheduling.loopback_hosts import loopback_slots, set_loopback_host
from gary.core.deployments.volumes.data_moves import STOPPED_FOR_MOVE, services_of
from gary.core.io.snapshot_requests import TakeSnapshot
from gary.core.replication.failover import stages
from gary.core.replication.failover.protocol import RENEW_S, Position, hand_over, revise
from gary.core.replication.failover.records import Kind
from gary.core.replication.home.flushes import Flush
from gary.core.replication.home.successors import may_succeed, successor_at_shutdown
from gary.core.replication.operations import AddHold, HomeOperation, Phase, SnapshotHold
from gary.core.replication.participant import Participant
from gary.model.identity import NodeId

SMALL_ROUND_S = 0.5
"""A snapshot that reaches the target within this time leaves few writes for the final one."""
SHRINKING = 0.8
"""A move copies again while a round takes at most this share of the one before, up to ``PASSES_MAX`` times."""
PASSES_MAX = 8
SLOW_STOP_S = 1.0
"""A program that takes longer to stop may be writing much, so the copying goes on meanwhile."""
LAST_WRITES_S = 60.0
SHUTTING_DOWN = "the host or its agent is shutting down"


class OnFailure(Enum):
    RESUME = auto()
    STAY_STOPPED = auto()
    RESIGN = auto()
    """Let the holders take over from the copies that they have."""


class Rules(NamedTuple):
    """``limit_s``: the time for stopping the services and sending the final snapshot.
    ``adds_grace``: the services' ``stop_grace_period`` is added to that.
    ``patience_s``: how long a snapshot waits while no holder can copy, or None if the handover watches its target.
    """

    limit_s: float
    adds_grace: bool
    patience_s: float | None
    on_failure: OnFailure
    copies_while_stopping: bool = False


MOVE = Rules(LAST_WRITES_S, True, None, OnFailure.RESUME, copies_while_stopping=True)
SHUTDOWN = Rules(math.inf, False, None, OnFailure.STAY_STOPPED, copies_while_stopping=True)
"""The agent's exit is its time limit."""
RESIGN_WHILE_SERVING = Rules(LAST_WRITES_S, False, 10.0, OnFailure.RESUME)
"""A faulty home that still serves is better than lost writes."""
RESIGN_WITHOUT_LOSS = Rules(LAST_WRITES_S, False, 30.0, OnFailure.RESUME)
"""The application may be at fault, or the disk only full, so another host is not worth lost writes."""
RESIGN_WHILE_DOWN = Rules(LAST_WRITES_S, False, 30.0, OnFailure.RESIGN)
"""Nothing serves here. It waits longer for a holder than a serving home, because giving up loses writes."""


class Handover(HomeOperation):
    """``hold``: that of the snapshot which this handover waits for.

    ``is_complete``: the services had stopped before ``hold`` began, so its snapshot has every write.
    """

    def __init__(self, group: Participant, add_hold: AddHold, rules: Rules, target: NodeId = "") -> None:
        super().__init__(began_at=group.now)
        self.target = target
        self.hold: SnapshotHold | None = None
        self.is_complete = False
        self._group = group
        self._add_hold = add_hold
        self._rules = rules
        self._stopping_since = self._next_round_at = math.inf
        self._pause_s = SLOW_STOP_S

    @property
    def stops_services(self) -> bool:
        return super().stops_services or self._rules.on_failure is OnFailure.STAY_STOPPED

    @property
    def pauses_snapshots(self) -> bool:
        """Whether regular snapshots would only delay the final one. Without their engine, the services keep writing."""
        return self.stops_services and (self.is_complete or not self._group.host.container_obstacle())

    @property
    def final(self) -> Position | None:
        """The snapshot that has every write. If the home has begun a new term since, it is that term's first."""
        newest = self._group.store.newest
        is_taken = self.is_complete and self.hold is not None and self.hold.position is not None
        return newest if is_taken and newest is not None and newest.term == self._group.record.term else None

    def advance(self) -> None:
        if error := self._reason_to_give_up():
            self._give_up(error)
        elif self.phase > Phase.CATCHING_UP:
            if self._rules.copies_while_stopping:
                self._copy_while_stopping()
            self._send_last_writes()
        elif self._catch_up():
            self._stop_services()

    @abstractmethod
    def _reason_to_give_up(self) -> str:
        """Return why the handover has lost its purpose, or an empty string."""

    def _catch_up(self) -> bool:
        """Take the next step while the services run. Return whether it is time to stop them."""
        return True

    def _stop_services(self) -> None:
        self._drop_hold()
        self.phase, self.step, self._stopping_since = Phase.STOPPING, "stopping the services", self._group.now
        self._next_round_at = self._group.now + SLOW_STOP_S
        self._group.wake(self._group.now)

    def _copy_while_stopping(self) -> None:
        """Send a snapshot after each large round. A small one could only delay the final one, so the pause doubles."""
        group, hold, contents = self._group, self.hold, self._group.store.contents
        if self.phase is not Phase.STOPPING or group.host.has_stopped() or group.host.container_obstacle():
            return
        if hold is not None and any(self._has_received(node) for node in self._receivers()):
            self._pause_s = 2 * self._pause_s if group.now - hold.taken_at <= SMALL_ROUND_S else SLOW_STOP_S / 2
            self._next_round_at = hold.taken_at + self._pause_s
            self._drop_hold()
        has_space = contents is not None and not contents.is_short_of_space  # The final snapshot needs the reserve.
        if self.hold is None and has_space and self._receivers() and group.is_due(self._next_round_at):
            self._ask_for_snapshot()

    def _receivers(self) -> Collection[NodeId]:
        return [self.target] if self.target else self._group.record.holders

    def _has_received(self, node: NodeId) -> bool:
        """Whether ``node`` has the snapshot of ``hold``."""
        position = None if self.hold is None else self.hold.position
        report = self._group.peers.report_of(node, since=self.began_at)
        return position is not None and report is not None and report.newest is not None and report.newest >= position

    def _send_last_writes(self) -> None:
        if self.phase is Phase.STOPPING and self._group.host.has_stopped():
            self.phase, self.step, self.is_complete = Phase.FINAL_SNAPSHOT, "sending the final snapshot", True
            self._ask_for_snapshot()
        if self._is_overdue():
            self._fail(f"it took too long: {self.step}")
        elif self.hold is not None and self.hold.error:
            self._fail(self.hold.error)
        else:
            self._finish()

    def _is_overdue(self) -> bool:
        group, rules = self._group, self._rules
        services = services_of(group.state, group.data_slots).values() if rules.adds_grace else ()
        grace_s = max((service.stop_grace_period_s for service in services), default=0.0)
        return group.is_due(self._stopping_since + grace_s + rules.limit_s)

    def _finish(self) -> None:
        self._release_to(self.target)

    def _release_to(self, target: NodeId) -> None:
        """Give up the live data, if ``target`` has the final snapshot and nothing can change that any more."""
        group, final, report = self._group, self.final, self._group.peers.report_of(target)
        is_settled = group.host.has_stopped() and group.is_durable and not group.store.is_busy
        is_ready = target in group.record.holders and may_succeed(group, target)
        if is_settled and is_ready and final is not None and report is not None and report.newest == final:
            self._release(target, final)

    def _release(self, target: NodeId, final: Position) -> None:
        group, self.phase = self._group, Phase.COMMITTED
        self.end()
        group.save(stages.release(group.saved, hand_over(group.voter, target, final.sequence)))
        group.send(group.record.nodes, Kind.QUERY)
        group.tell(f"handed over to {group.name(target)}")

    def _fail(self, error: str) -> None:
        """Called if the last writes cannot be sent."""
        self._give_up(error)

    def _give_up(self, error: str) -> None:
        self._group.tell(f"cannot hand over: {error}")
        self.end(error)

    def _ask_for_snapshot(self) -> None:
        now, patience_s = self._group.now, self._rules.patience_s
        self._drop_hold()
        if patience_s is None:
            self.hold = SnapshotHold(began_at=now)
        else:
            self.hold = Flush(began_at=now, patience_s=patience_s, possible_at=now)
        self._add_hold(self.hold)
        self._group.wake(now)

    def _drop_hold(self) -> None:
        self._end_hold()
        self.hold = None

    def _end_hold(self) -> None:
        if self.hold is not None and not self.hold.is_over:
            self.hold.end()

    def _clean_up(self) -> None:
        self._end_hold()
        self._group.wake(self._group.now)


class RequestedHandover(Handover):
    """Hands over to the ``target`` that an operator has asked for. It need not have a copy yet."""

    def __init__(self, group: Participant, add_hold: AddHold, target: NodeId) -> None:
        super().__init__(group, add_hold, MOVE, target)
        self._passes, self._last_round_s = 0, math.inf
        self.only_copies = False

    def copy_last_writes(self) -> None:
        """Stop the services and send the final snapshot, but do not commit. The caller ends the operation."""
        self.only_copies = True
        self._stop_services()

    @property
    def is_copied(self) -> bool:
        """Whether the target has every write."""
        report = self._group.peers.report_of(self.target)
        return report is not None and self.final is not None and report.newest == self.final

    def _finish(self) -> None:
        if not self.only_copies:
            super()._finish()

    def _release(self, target: NodeId, final: Position) -> None:
        group = self._group
        if slots := loopback_slots(group.state, group.slots[0]):
            set_loopback_host(
                group.state, draft := group.deployment.document.draft(), slots, target, group.name(target)
            )
            group.deployment.write(draft, group.now)
        super()._release(target, final)

    @property
    def scrub_number(self) -> int:
        """Identifies the scrub that the target must pass."""
        return 1 + round(self.began_at * 10**6)

    def reason_to_stop(self) -> str:
        return STOPPED_FOR_MOVE

    def _reason_to_give_up(self) -> str:
        group, report = self._group, self._group.peers.report_of(self.target, since=self.began_at)
        if error := group.store.errors.get(TakeSnapshot) or (self.hold and self.hold.error):
            return error
        if self.target not in group.here.cluster.alive:
            return f"{group.name(self.target)} is down"
        # The target's first reports may be about an earlier attempt.
        if report is not None and report.problem and group.is_due(self.began_at + RENEW_S):
            return f"{group.name(self.target)}: {report.problem}"
        return ""

    def _catch_up(self) -> bool:
        group, hold, name = self._group, self.hold, self._group.name(self.target)
        report = group.peers.report_of(self.target, since=self.began_at)
        if hold is None:
            self.step = f"copying the data to {name}"
            self._ask_for_snapshot()
        elif report is None or not self._has_received(self.target):
            return False
        elif report.scrub.passed != self.scrub_number:
            self.step = f"verifying the copy on {name}"
        elif (fitness := group.fitness(self.target)).grade is Grade.UNABLE:
            self.step = f"waiting for {name}: {fitness.reason}"
        elif not may_succeed(group, self.target):
            self.step = f"waiting for {name}: it is not a voter yet"
        else:
            round_s, before_s = group.now - hold.taken_at, self._last_round_s
            self._passes, self._last_round_s = self._passes + 1, round_s
            self._drop_hold()
            group.wake(group.now)
            return round_s <= SMALL_ROUND_S or round_s > SHRINKING * before_s or self._passes >= PASSES_MAX
        return False


class Shutdown(Handover):
    """Stops the services at once. If no holder may take over, it only sends them all the final snapshot."""

    def __init__(self, group: Participant, add_hold: AddHold) -> None:
        super().__init__(group, add_hold, SHUTDOWN)
        self._stop_services()

    def reason_to_stop(self) -> str:
        return f"stopped because {SHUTTING_DOWN}"

    def _reason_to_give_up(self) -> str:
        return self._group.store.errors.get(TakeSnapshot, "")

    def _finish(self) -> None:
        group, record, final = self._group, self._group.record, self.final
        self.target = successor_at_shutdown(group)
        if final is None:
            return
        if record.minimum < final.sequence:  # If the agent exits too early, no node starts without the last writes.
            group.save_voter(revise(group.voter, replace(record, minimum=final.sequence)))
            group.send(record.nodes, Kind.QUERY)
        reports = (group.peers.report_of(node) for node in record.holders if node in group.here.cluster.alive)
        if self.target:
            self._release_to(self.target)
        elif all(report is not None and (report.newest == final or report.problem) for report in reports):
            self._report_outage(final)
            self.end()

    def _report_outage(self, final: Position) -> None:
        group, holders = self._group, sorted(self._group.record.holders)
        copies = [group.name(n) for n in holders if (report := group.peers.report_of(n)) and report.newest == final]
        obstacles = "".join(f"; {group.name(n)}: {reason}" for n in holders if (reason := group.fitness(n).reason))
        hosts = ", ".join(copies) or "this host only"
        group.tell(f"stopped without a handover; the last writes are on {hosts}{obstacles}")
