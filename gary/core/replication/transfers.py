"""Pull a group's snapshots from other members, and offer them this node's.

An interrupted pull asks the same host for the same snapshot again, even if there are newer ones. The source needs no
state for that, so its agent may restart in between. A holder reports a problem with the home only after four more
attempts without progress, so the home does not replace it because of a bad link. The pull begins again in these cases:

- The holder's agent restarts.
- The holder pulls from another host, or from a later term.
- The source no longer has the snapshot, which can happen after its agent has restarted, or makes another stream, as
  after an upgrade of ``zstd``.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING

from gary.core.images.peer_requests import source_in
from gary.core.io.snapshot_requests import OfferSnapshot, PullSnapshot
from gary.core.replication.failover.protocol import Position
from gary.core.replication.failover.records import Kind, name_of
from gary.core.replication.participant import Participant
from gary.core.volumes.moves.node_interface import REQUEST_TIMEOUT_S
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import NodeId
from gary.protocol import operations as ops
from gary.transfer.base import Interruption, Ticket
from gary.volumes.replication.snapshots import PulledSnapshot

if TYPE_CHECKING:
    from gary.protocol.replies.replication import SnapshotSize, SnapshotTicketReply

RETRY_S = 1.0
INCREMENT_ATTEMPTS = 3
"""After this many failed increments, the whole snapshot is requested. Old btrfs-progs fail on some every time."""
RESUME_PAUSES_S = (1.0, 1.0, 2.0, 4.0)
"""The pauses before the attempts to continue an interrupted pull. If none makes progress, the node reports that."""
CONNECTED_S = 10.0
"""A pull that cannot connect, or hears nothing, has ended by then."""


@dataclass(slots=True)
class _PartialPull:
    """An interrupted pull. ``attempts``: how many have ended since it last made progress."""

    source: NodeId
    position: Position
    parent: str
    received_bytes: int
    attempts: int = 0

    def leads_to(self, source: NodeId, position: Position, held: Sequence[str]) -> bool:
        is_earlier = self.position.term == position.term and self.position <= position
        return source == self.source and is_earlier and self.parent in ("", *held)


class Transfers:
    """``offered``: the last snapshot that each peer has requested, and its parent. Later increments build on them.

    ``increment_since``: when each peer whose last request was for an increment has made it.
    ``last_bytes``: the traffic of this node's last pull.
    """

    def __init__(self, group: Participant) -> None:
        self.offered: dict[NodeId, tuple[Position, ...]] = {}
        self.increment_since: dict[NodeId, float] = {}
        self.last_bytes = 0
        self._group = group
        self._failures = 0
        self._partial: _PartialPull | None = None
        self._receiving: PullSnapshot | None = None
        self._was_unreached = False

    def is_resuming(self, source: NodeId) -> bool:
        """Whether a pull from ``source`` was interrupted, and is still expected to continue."""
        partial = self._partial
        return partial is not None and partial.source == source and partial.attempts < len(RESUME_PAUSES_S)

    def pull(self, source: NodeId, position: Position) -> None:
        """Begin to pull the snapshot at ``position`` from ``source``, if the store is ready for that.

        An interrupted pull of an earlier snapshot is completed first. Otherwise newer ones could replace it for ever.
        """
        group, store, here = self._group, self._group.store, self._group.here
        if store.contents is None or source not in here.cluster.alive or not store.is_ready_for(PullSnapshot):
            return

        def answered(response: SnapshotTicketReply) -> None:
            ticket = source_in(response, here.swim.member(source), group.name(source))
            parent, size_bytes = response.get("parent"), response.get("size_bytes", -1)
            shared_bytes = response.get("shared_bytes", -1)
            are_sizes = type(size_bytes) is int and type(shared_bytes) is int and 0 <= shared_bytes <= size_bytes
            if ticket is None or parent not in ("", *held) or not are_sizes:
                self._failed(source, "it did not return a valid ticket")
            else:
                sizes = size_bytes - shared_bytes, shared_bytes
                request = PullSnapshot(group.saved.store, name_of(position), str(parent), ticket, *sizes)
                self._receive(source, position, request)

        def unanswered(reason: str) -> None:
            is_gone = isinstance(call.error, CommandError) and call.error.code is ErrorCode.NOT_FOUND
            if is_gone and not self.is_resuming(source):  # A restarted agent has no snapshots until it opens its store.
                self._partial = None
            self._unreached(source, reason)

        held = [s.name for s in store.snapshots if not store.is_damaged(s.position)]
        if (partial := self._partial) is not None and partial.leads_to(source, position, held):
            position, held = partial.position, [name for name in held if name == partial.parent]
        else:
            self._partial = None
            if self._failures % (INCREMENT_ATTEMPTS + 1) == INCREMENT_ATTEMPTS:
                held = []  # Increments and whole snapshots alternate, because the cause may also be the source's disk.
        store.begin_pull()
        arguments = {"deployment": group.deployment.id, "group": group.id, "name": name_of(position), "held": held}
        call = here.tasks.call(source, ops.SNAPSHOT_TICKET, arguments, REQUEST_TIMEOUT_S)
        call.then(answered, unanswered)

    def _receive(self, source: NodeId, position: Position, request: PullSnapshot) -> None:
        group, store, here = self._group, self._group.store, self._group.here

        def has_connected(now: float) -> None:
            if self._receiving is request and self._was_unreached:
                store.forget_failure(PullSnapshot)  # The home would replace this holder during a long pull.
                group.wake(now)

        def failed(reason: str) -> None:
            self._receiving = self._partial = None
            self._failures += source in here.cluster.alive
            self._failed(source, here.cluster.address_error(source) or reason)

        def interrupted(result: Interruption) -> None:
            if not result.received_bytes:
                self._partial = None
            elif self._partial is None or self._partial.received_bytes != result.received_bytes:
                self._partial = _PartialPull(source, position, request.parent, result.received_bytes)
                store.forget_failure(PullSnapshot)
            self._unreached(source, here.cluster.address_error(source) or result.reason)

        def answered(result: PulledSnapshot | Interruption) -> None:
            self._receiving = None
            if isinstance(result, Interruption):
                interrupted(result)
                return
            store.end_pull()
            self._failures, self._partial = 0, None
            self.last_bytes = result.transferred_bytes
            here.counters["snapshot_bytes_pulled"] += result.transferred_bytes
            store.forget_failure(PullSnapshot)
            store.update(result.contents)
            group.send({source, group.record.home}, Kind.REPLY)
            group.wake(group.now)

        self._receiving = request
        if PullSnapshot in store.errors:
            here.clock.after(CONNECTED_S, has_connected)
        here.questions.ask(request, answered, failed)

    def _unreached(self, source: NodeId, reason: str) -> None:
        """Retry after a fault of the path. Only a pull from the home is patient: an election may wait for another."""
        group, partial = self._group, self._partial
        is_patient = source == group.record.home and self.is_resuming(source)
        if partial is not None and source in group.here.cluster.alive:
            partial.attempts += 1
            if is_patient:
                group.store.end_pull()
                group.store.postpone(PullSnapshot, RESUME_PAUSES_S[partial.attempts - 1])
                return
        self._failed(source, reason)
        self._was_unreached = True

    def _failed(self, source: NodeId, reason: str) -> None:
        group, store = self._group, self._group.store
        store.end_pull()
        self._was_unreached = False
        if source in group.here.cluster.alive:
            store.record_failure(PullSnapshot, f"cannot copy from {group.name(source)}: {reason}", RETRY_S)
            group.send({source}, Kind.QUERY)
        else:
            group.wake(group.now)

    def offer(
        self,
        asker: NodeId,
        name: str,
        held: Sequence[object],
        ticket_owner: str,
        offered: Callable[[Ticket, SnapshotSize], None],
        failed: Callable[[str], None],
    ) -> None:
        """Issue a ticket for the snapshot ``name``. ``offered`` also gets its parent and the size to expect."""
        group, snapshots = self._group, self._group.store.snapshots
        wanted = next((snapshot for snapshot in snapshots if snapshot.name == name), None)
        if wanted is None:
            raise CommandError(ErrorCode.NOT_FOUND, "it no longer has that snapshot")
        parent = next((s for s in reversed(snapshots) if s.name in held and s is not wanted), None)
        self.offered[asker] = tuple(snapshot.position for snapshot in (wanted, parent) if snapshot is not None)
        self.increment_since.pop(asker, None)
        if parent is not None:
            self.increment_since[asker] = group.now
        changed_bytes = wanted.size_bytes if parent is None else abs(wanted.written_bytes - parent.written_bytes)
        request = OfferSnapshot(group.saved.store, name, "" if parent is None else parent.name, ticket_owner)
        assert group.store.contents is not None
        shared_bytes = next(stored.shared_bytes for stored in group.store.contents.snapshots if stored.name == name)
        size_bytes = min(wanted.size_bytes, changed_bytes) + shared_bytes
        details: SnapshotSize = {"parent": request.parent, "size_bytes": size_bytes, "shared_bytes": shared_bytes}
        group.here.questions.ask(request, lambda ticket: offered(ticket, details), failed)
