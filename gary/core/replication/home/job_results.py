"""Find out whether what a job may have written to a group's data is on a holder.

A job on any node can write to the group over the network. Its node stores the group's term when it first sees the job
run. After the job has succeeded, the node asks the home to flush. The home answers ``LOST`` if its data may lack
writes of that term, and ``STALLED`` while it cannot copy them.

The home forgets earlier terms at a restart or a second handover, so a job may be repeated needlessly.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import dataclass, replace

from gary.core.deployments.containers.restart_backoff import run_id
from gary.core.deployments.documents.promises import PromiseState
from gary.core.deployments.node_interface import UncopiedResult
from gary.core.deployments.replication.replicated_groups import is_replicating
from gary.core.deployments.updates.choose_settings import is_job
from gary.core.io.snapshot_requests import TakeSnapshot
from gary.core.replication.failover.protocol import Term
from gary.core.replication.failover.records import Kind, Report
from gary.core.replication.home.flushes import Flush
from gary.core.replication.home.home import Home
from gary.core.replication.participant import Participant
from gary.core.replication.store.history import before_jobs, is_former
from gary.model.identity import NodeId, Slot, is_one_off, service_of
from gary.model.reasons import ReasonCode
from gary.runtime.base import Container, ContainerState

RESEND_S = 1.0
STALLED_RESEND_S = 5.0
SILENCE_S = 45.0
"""After this time without a message, the job's node doubts the result, and the home forgets the request.
It outlasts a failover."""
PATIENCE_S = 30.0
"""A flush is stalled when no holder could copy for this long. A home that is cut off loses its lease earlier."""
STARTS_PER_JOB, STARTS_MAX = 2, 8
"""How many starts a node remembers, besides those with kept snapshots. They mark at most half of the history."""
_DAY_S = 86_400
_ANSWERS = (Kind.REPLY, Kind.STALLED, Kind.FLUSHED, Kind.LOST)


@dataclass(slots=True)
class _Request:
    """The request for one run. ``answer`` is ``REPLY`` or ``STALLED`` until the home has decided."""

    number: int
    since: Term
    began_at: float
    heard_at: float
    send_at: float = -math.inf
    answer: Kind = Kind.REPLY

    @property
    def is_open(self) -> bool:
        return self.answer in (Kind.REPLY, Kind.STALLED)


class JobResults:
    """Asks about this node's jobs, and answers for all jobs while this node is the home."""

    def __init__(self, group: Participant, home: Home, has_writes_of: Callable[[Term], bool]) -> None:
        self._group = group
        self._home = home
        self._has_writes_of = has_writes_of
        self._requests: dict[str, _Request] = {}
        self._flushes: dict[tuple[NodeId, int], tuple[Flush, float]] = {}
        """The flush for each request, and when the request was last repeated."""

    def received(self, sender: NodeId, report: Report) -> None:
        if report.kind is Kind.FLUSH:
            self._serve(sender, report.number, report.since)
        elif report.kind in _ANSWERS and report.record.term == self._group.record.term:
            self._heard(report.number, report.kind)

    def advance(self) -> None:
        group = self._group
        self._forget_removed_runs()
        for request in self._requests.values() if self._is_replicated() else ():
            if request.is_open and group.is_due(request.send_at):
                self._ask(request)
        for key, (flush, asked_at) in list(self._flushes.items()):
            if flush.is_over:
                del self._flushes[key]
                if not flush.error:
                    self._answer(*key, Kind.FLUSHED)
            elif group.is_due(asked_at + SILENCE_S):
                del self._flushes[key]
                flush.end()

    # The job's node

    def follow(self, container: Container) -> UncopiedResult | None:
        """See ``Replicator.follow_job``."""
        group, run, cluster = self._group, run_id(container), self._group.here.cluster
        if not self._is_replicated():
            return None
        since = dict(group.saved.job_terms).get(run)
        if since is None and (group.record.home in cluster.alive or group.record.home in cluster.awaited):
            since = group.record.term
            terms = *group.saved.job_terms, (run, since)
            group.save(replace(group.saved, job_terms=terms, job_starts=self._starts_with(container)))
        if since is None or container.state is not ContainerState.EXITED or container.exit_code != 0:
            return None
        if run not in self._requests:
            self._requests[run] = _Request(group.here.rng.getrandbits(60), since, group.now, group.now)
        request, name = self._requests[run], group.saved.store.name
        if request.answer is Kind.FLUSHED:
            return None
        is_overdue = group.now >= request.heard_at + SILENCE_S
        if request.answer is Kind.LOST:
            may_repeat = self._has_restarted(container.labels.slot)
            reason = f"its writes to {name} may be lost, because another node has taken over"
            return UncopiedResult(reason, is_in_doubt=may_repeat or is_overdue, may_repeat=may_repeat)
        if is_overdue:
            return UncopiedResult(f"its writes to {name} may be lost, because {name} is down", is_in_doubt=True)
        if request.answer is Kind.STALLED:
            reason = (
                f"finished, but not copied: no holder can take a copy of {name}, so a failover would lose the result"
            )
            return UncopiedResult(reason, is_stalled=True)
        is_slow = request.heard_at >= max(request.began_at + PATIENCE_S, group.now - 2 * RESEND_S)
        return UncopiedResult(f"finished; copying the data of {name}", is_slow=is_slow)

    def _starts_with(self, container: Container) -> tuple[tuple[str, float], ...]:
        """Return ``job_starts`` with this run. A server without a restart policy is followed too, but is no job."""
        group, slot, starts = self._group, container.labels.slot, self._group.saved.job_starts
        spec, service, name = group.state.spec, group.state.service(slot), service_of(slot)
        if not is_one_off(slot) and not (spec and service and is_job(spec, service)):
            return starts
        marked = before_jobs(group.store.snapshots, group.saved)
        kept = [start for position, start in marked.items() if is_former(group.record, position)]
        dropped = kept + [start for start in starts if start[0] == name and start not in kept][: 1 - STARTS_PER_JOB]
        now_s = float(group.here.clock.wall_s())
        # A short job may have ended before the agent sees it. A runtime need not have the host's clock.
        new = name, float(container.started_at_s) if 0 <= now_s - container.started_at_s < _DAY_S else now_s
        return (*kept, *(*(start for start in starts if start not in dropped), new)[-STARTS_MAX:])

    def _is_replicated(self) -> bool:
        return self._group.spec is not None and is_replicating(self._group.state, self._group.id)

    def _has_restarted(self, job: Slot) -> bool:
        """Whether the group's services run on the new home, except those that wait for another slot such as ``job``."""
        group = self._group
        promises = (p for p in group.state.promises_of(group.record.home) if p.slot in group.slots and p.slot != job)
        starting = (p for p in promises if p.state is PromiseState.STARTING)
        is_published = group.state.data.group_entries[group.id].record.term == group.record.term
        return is_published and all(p.reason_code is ReasonCode.WAITING_FOR_SLOT for p in starting)

    def _ask(self, request: _Request) -> None:
        group, home = self._group, self._group.record.home
        request.send_at = group.now + (STALLED_RESEND_S if request.answer is Kind.STALLED else RESEND_S)
        if home == group.here.node:
            self._serve(home, request.number, request.since)
        elif home in group.here.cluster.alive:
            group.send({home}, Kind.FLUSH, request.number, since=request.since)
        group.wake(request.send_at)
        group.here.evaluate(group.deployment.id)

    def _heard(self, number: int, answer: Kind) -> None:
        for request in self._requests.values():
            if request.number == number and request.is_open:
                request.answer, request.heard_at = answer, self._group.now
                self._group.here.evaluate(self._group.deployment.id)

    def _forget_removed_runs(self) -> None:
        group = self._group
        if group.saved.job_terms and group.host.engine_away_since() is None:
            runs = set(map(run_id, group.here.engines.containers(group.deployment.id)))
            self._requests = {run: request for run, request in self._requests.items() if run in runs}
            group.save(replace(group.saved, job_terms=tuple(each for each in group.saved.job_terms if each[0] in runs)))

    # The home

    def _serve(self, node: NodeId, number: int, since: Term) -> None:
        group = self._group
        if not self._is_serving():
            return
        if not self._has_writes_of(since):
            self._answer(node, number, Kind.LOST)
            return
        if not group.record.holders:
            self._answer(node, number, Kind.FLUSHED)
            return
        known = self._flushes.get((node, number))
        is_full = group.store.contents is not None and group.store.contents.is_short_of_space
        if known is None and (is_full or TakeSnapshot in group.store.errors):
            self._answer(node, number, Kind.STALLED)
            return
        flush = self._home.holds.flush(math.inf) if known is None else known[0]
        self._flushes[node, number] = flush, group.now
        self._answer(node, number, Kind.STALLED if group.now >= flush.possible_at + PATIENCE_S else Kind.REPLY)

    def _is_serving(self) -> bool:
        """Whether this node is the home, and no other node is about to take over."""
        group, home = self._group, self._home
        return group.voter.is_home and not home.reason_to_stop() and not (home.failure() and group.saved.is_fenced)

    def _answer(self, node: NodeId, number: int, answer: Kind) -> None:
        if node == self._group.here.node:
            self._heard(number, answer)
        else:
            self._group.send({node}, answer, number)
