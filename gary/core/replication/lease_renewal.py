"""Renew the home's lease, and keep the kernel's fence in step with it.

A renewal that goes as usual changes nothing else, so its steps follow each other without advancing the group.

To save traffic, the home asks voters without a copy only every 12 s, as long as the holders' grants are enough. It asks
all voters when a grant is 0.5 s late. Requests to a node that is down queue up until it returns, so the home repeats
those only every 7.5 s.

On a busy host a renewal can take longer than 3 s. The home lets it finish, but abandons it after 7.5 s, because a lease
must outlast two renewals.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import dataclass, field, replace

from gary.core.deployments.networks.host_networks import attachments
from gary.core.io.fence_requests import ActivateLease, CloseFence, FenceRequest, PrepareLease, RemoveFence
from gary.core.replication.failover.protocol import LEASE_S, RENEW_S, Record, grant, holds_lease, upholds_minimum
from gary.core.replication.failover.records import Kind, Report
from gary.core.replication.participant import EARLY_S, Participant
from gary.model.identity import NodeId, Slot
from gary.spec import Partition

RESEND_S = 0.5
RENEWAL_S_MAX = LEASE_S / 2
"""A renewal is replaced after this time. A lease must outlast its own renewal and the next one."""


def next_renewal_at(now: float) -> float:
    """Return the next multiple of ``RENEW_S``. A node's groups renew together, so that they share runs of ``nft``."""
    return ((now + EARLY_S) // RENEW_S + 1) * RENEW_S


@dataclass(slots=True)
class _Renewal:
    """``record``: the one with which grants were first requested. ``began_at``: before the kernel's timer started."""

    number: int
    began_at: float
    record: Record
    grants: set[NodeId] = field(default_factory=set)
    sent_at: float = -math.inf


class Lease:
    """``record`` and ``addresses``: those of the latest lease, which ends at ``until``. ``error``: the fence's last."""

    def __init__(self, group: Participant) -> None:
        self.record = Record()
        self.addresses: frozenset[str] = frozenset()
        self.until = -math.inf
        self.error = ""
        self._group = group
        self._needed_since = group.now
        self._renew_at = self._postpone_at = -math.inf
        self._renewal: _Renewal | None = None
        self._allowed = 0, -math.inf
        """The last advance of the group that has asked for renewals, and when that ends."""
        self._activated_in = 0
        self._running: type | None = None
        self._is_closed = False
        self._retry_at = 0.0
        # A home that resigns closes a fence even if it cannot store that.
        self._may_be_left_over = group.spec is not None and group.spec.mode is Partition.HEAL

    @property
    def is_held(self) -> bool:
        return self._group.now < self.until

    @property
    def has_expired(self) -> bool:
        """Whether there is no lease, and there was time to get one since the agent started or became the home."""
        return self._group.is_due(max(self.until, self._needed_since + LEASE_S))

    @property
    def awaits_grants(self) -> bool:
        """Whether a renewal is under way that would still give a lease."""
        return self._renewal is not None and self._group.now < self._renewal.began_at + LEASE_S

    @property
    def is_closed(self) -> bool:
        return self._is_closed

    def begin(self) -> None:
        self._needed_since, self._renew_at, self._renewal = self._group.now, -math.inf, None
        self._may_be_left_over = True

    def require(self) -> None:
        """Let the containers run only under a lease from now on. That must be stored before other voters are listed."""
        if not self._group.saved.is_fenced:
            self.begin()
            self._group.save(replace(self._group.saved, is_fenced=True))

    def addresses_of(self, slot: Slot) -> frozenset[str]:
        """Return the addresses of the slot's container on this node, in its promised and its current version."""
        group, state = self._group, self._group.state
        here, promise = group.here, state.promise(group.here.node, slot)
        current, promised = state.service(slot), None if promise is None else state.versions.promised(promise)
        services = (current,) if promised is current else (current, promised)
        shared, id = here.networks.shared(state), group.deployment.id
        found = (attachments(id, state, here.node, slot, each, here.networks.mtu, shared) for each in services if each)
        return frozenset(attachment.address for each in found for attachment in each)

    @property
    def covers_all(self) -> bool:
        """Whether the fence can cut off every container. With ``heal``, one may use the host's network."""
        group = self._group
        return len(group.record.all_voters) > 1 or all(map(self.addresses_of, filter(group.state.wants, group.slots)))

    def _wanted_addresses(self) -> frozenset[str]:
        one_offs = self._group.deployment.local_slots.one_offs.addresses(self._group.data_slots)
        current = one_offs.union(*map(self.addresses_of, self._group.slots))
        return current if current >= self.addresses or self._group.host.has_stopped() else current | self.addresses

    def renew(self, before: Callable[[], None], may_begin: Callable[[], bool]) -> None:
        """Take the next step of a renewal. ``before`` may update the record before grants are requested.

        Further renewals begin by themselves for ``LEASE_S``, unless the group is advanced without this call.
        """
        group, renewal = self._group, self._renewal
        self._allowed = group.advances, group.now + LEASE_S
        if self.is_busy or not group.is_due(self._retry_at):
            return
        if renewal is None:
            if (group.now >= self._renew_at - EARLY_S or self._is_outdated()) and may_begin():
                self._prepare(before, may_begin)
        elif self._is_granted(renewal):
            self._activate(renewal)
        elif (not self._is_current(renewal.record) or group.is_due(renewal.began_at + RENEWAL_S_MAX)) and may_begin():
            self._prepare(before, may_begin)
        elif group.is_due(renewal.sent_at + RESEND_S):
            self._request_grants(renewal)

    def _is_granted(self, renewal: _Renewal) -> bool:
        group = self._group
        return (group.is_durable or group.is_stored_enough) and holds_lease(group.voter, renewal.record, renewal.grants)

    def _request_grants(self, renewal: _Renewal) -> None:
        group = self._group

        def check() -> None:
            if self._renewal is renewal:
                group.wake(group.now)

        renewal.sent_at = group.now
        group.send(renewal.record.all_voters - renewal.grants, Kind.RENEW, renewal.number)
        group.batches.call_at(group.now + RESEND_S, check)

    def _is_usual(self, renewal: _Renewal) -> bool:
        """Whether the renewal only extends the present lease, and is going well."""
        is_same = (self.record.term, self.record.voters) == (renewal.record.term, renewal.record.voters)
        is_quick = self._group.now < renewal.began_at + RESEND_S
        return is_same and is_quick and self._is_allowed and self.is_held and not self.error

    @property
    def _is_allowed(self) -> bool:
        group, (advances, until) = self._group, self._allowed
        return advances == group.advances and group.now < until and not group.is_dropped

    def _is_outdated(self) -> bool:
        return not self._is_current(self.record) or not self._wanted_addresses() <= self.addresses

    def _is_current(self, record: Record) -> bool:
        return (record.term, record.voters) == (self._group.record.term, self._group.record.voters)

    def granted(self, node: NodeId, report: Report) -> None:
        renewal = self._renewal
        if (
            renewal
            and renewal.number == report.number
            and upholds_minimum(renewal.record, report.record, report.newest)
        ):
            renewal.grants.add(node)
            if not self._is_usual(renewal):
                self._group.wake(self._group.now)
            elif self._is_granted(renewal):
                self._activate(renewal)

    def _prepare(self, before: Callable[[], None], may_begin: Callable[[], bool]) -> None:
        group, number = self._group, self._group.here.next_number()
        self._renewal, self._renew_at, self._is_closed = None, next_renewal_at(group.now), False
        began_at = group.now

        def prepared() -> None:
            if group.voter.is_home and (voter := grant(group.voter, group.record.term)) is not None:
                group.save_voter(voter)
                before()
                self._renewal = renewal = _Renewal(number, began_at, group.record, {group.here.node})
                if self._is_usual(renewal) and len(renewal.record.all_voters) > 1:
                    self._request_grants(renewal)
                    return
            group.wake(group.now)

        def renew_again() -> None:
            if self._renew_at != next_renewal_at(began_at):
                return
            if self._is_allowed and self.is_held and self._renewal is None and not self.is_busy and may_begin():
                self._prepare(before, may_begin)
            else:
                group.wake(group.now)

        self._ask(PrepareLease(group.id, number, LEASE_S), prepared)
        group.batches.call_at(self._renew_at, renew_again)

    def _activate(self, renewal: _Renewal) -> None:
        is_same = self._is_usual(renewal) and self._activated_in == self._group.advances
        addresses = self.addresses if is_same else self._wanted_addresses()
        self._renewal, self._activated_in = None, self._group.advances

        def activated() -> None:
            if not self._is_usual(renewal) or addresses != self.addresses:
                self._group.wake(self._group.now)
            self.record, self.addresses, self.until = renewal.record, addresses, renewal.began_at + LEASE_S
            self.error = ""

        self._ask(ActivateLease(self._group.id, renewal.number, tuple(sorted(addresses))), activated)

    def close(self) -> None:
        """Cut off the containers at once, because another node is the home or must become it."""

        def closed() -> None:
            self._is_closed = True
            self._group.wake(self._group.now)

        self._renewal, self.until = None, -math.inf
        if not self._is_closed and not self.is_busy and self._group.is_due(self._retry_at):
            self._ask(CloseFence(self._group.id), closed)

    def cut_off(self) -> None:
        """Like ``close``. The only voter may have no fence yet, and first grants itself a lease to create one."""
        group = self._group
        if self.addresses or len(group.record.all_voters) > 1 or not self._wanted_addresses():
            self.close()
        elif not self.is_busy and group.is_due(self._retry_at):
            group.save(replace(group.saved, is_fenced=True))
            renewal = _Renewal(group.here.next_number(), group.now, group.record)
            self._ask(PrepareLease(group.id, renewal.number, LEASE_S), lambda: self._activate(renewal))

    def postpone_elections(self) -> None:
        """Restart the voters' waits, by asking for grants that activate nothing."""
        group = self._group
        if group.is_due(self._postpone_at):
            self._postpone_at = next_renewal_at(group.now)
            group.send(group.record.all_voters, Kind.RENEW)
            group.wake(self._postpone_at)

    def remove(self) -> None:
        """Remove the fence, because no container runs or no other node can win an election."""

        def removed() -> None:
            self.addresses, self.until, self.error, self._is_closed = frozenset(), -math.inf, "", False
            self._group.save(replace(self._group.saved, is_fenced=self._group.record.voters != voters))
            self._group.wake(self._group.now)

        self._renewal, voters = None, self._group.record.voters
        is_settled = self._group.is_durable or not self._group.durable.is_fenced
        if not self.is_busy and is_settled and self._group.is_due(self._retry_at):
            self._ask(RemoveFence(self._group.id), removed)

    def remove_for_good(self) -> None:
        """Remove the fence of a group that this node has dropped."""
        group = self._group
        group.batches.change_fence(RemoveFence(group.id), lambda reason: group.tell(reason) if reason else None)

    def remove_leftover(self) -> None:
        """Remove the fence of an earlier term, once, for a new home that needs none. Its record may have been lost."""
        if self._may_be_left_over and not self.is_busy and any(map(self.addresses_of, self._group.slots)):
            self.remove()
            self._may_be_left_over = not self.is_busy  # A failure is not retried: the kernel may support no fences.

    @property
    def is_removing(self) -> bool:
        return self._running is RemoveFence

    @property
    def is_busy(self) -> bool:
        return self._running is not None

    def _ask(self, request: FenceRequest, done: Callable[[], None]) -> None:
        group, advances = self._group, self._group.advances

        def ended(reason: str) -> None:
            self._running = None
            if reason:
                failed(reason)
                return
            done()
            if group.advances != advances and (not self._is_allowed or self._is_outdated()):  # It found the fence busy.
                group.wake(group.now)

        def failed(reason: str) -> None:
            if reason != self.error:
                group.tell(reason)
            self.error, self._retry_at = reason, group.now + RENEW_S
            group.wake(group.now)

        self._running = type(request)
        group.batches.change_fence(request, ended)
