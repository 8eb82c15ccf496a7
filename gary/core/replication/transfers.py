"""Pull a group's snapshots from other members, and offer them this node's."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any

from gary import operations as ops
from gary.core.content.peer_requests import source_in
from gary.core.failover.protocol import Position
from gary.core.failover.records import Kind, name_of
from gary.core.io.snapshot_requests import OfferSnapshot, PullSnapshot
from gary.core.moves.node_interface import REQUEST_TIMEOUT_S
from gary.core.replication.participant import Participant
from gary.data.snapshots import PulledSnapshot
from gary.errors import CommandError, ErrorCode
from gary.identity import NodeId
from gary.transfer.base import Ticket

RETRY_S = 1.0
INCREMENT_ATTEMPTS = 3
"""After this many failed increments, the whole snapshot is requested. Old btrfs-progs fail on some every time."""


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

    def pull(self, source: NodeId, position: Position) -> None:
        """Begin to pull the snapshot at ``position`` from ``source``, if the store is ready for that."""
        group, store, here = self._group, self._group.store, self._group.here
        if store.contents is None or source not in here.cluster.alive or not store.is_ready_for(PullSnapshot):
            return

        def failed(reason: str) -> None:
            store.running = None
            if not (reason := reason if source in here.cluster.alive else ""):
                group.wake(group.now)
                return
            store.record_failure(PullSnapshot, f"cannot copy from {group.name(source)}: {reason}", RETRY_S)
            group.send({source}, Kind.QUERY)

        def transfer_failed(reason: str) -> None:
            self._failures += source in here.cluster.alive
            failed(here.cluster.address_error(source) or reason)

        def pulled(result: PulledSnapshot) -> None:
            store.running, self._failures = None, 0
            self.last_bytes = result.transferred_bytes
            here.counters["snapshot_bytes_pulled"] += result.transferred_bytes
            store.forget_failure(PullSnapshot)
            store.update(result.contents)
            group.send({source, group.record.home}, Kind.REPLY)
            group.wake(group.now)

        def answered(response: Mapping[str, Any]) -> None:
            ticket = source_in(response, here.swim.member(source), group.name(source))
            parent, size_bytes = response.get("parent"), response.get("size_bytes", -1)
            shared_bytes = response.get("shared_bytes", 0)
            are_sizes = type(size_bytes) is int and type(shared_bytes) is int and 0 <= shared_bytes <= size_bytes
            if ticket is None or parent not in ("", *held) or not are_sizes:
                failed("it did not return a valid ticket")
            else:
                sizes = size_bytes - shared_bytes, shared_bytes
                request = PullSnapshot(group.saved.store, name_of(position), str(parent), ticket, *sizes)
                here.questions.ask(request, pulled, transfer_failed)

        # Increments and whole snapshots alternate, because the cause may also be the network.
        is_whole = self._failures % (INCREMENT_ATTEMPTS + 1) == INCREMENT_ATTEMPTS
        held = [] if is_whole else [s.name for s in store.snapshots if not store.is_damaged(s.position)]
        store.running = PullSnapshot
        arguments = {"deployment": group.deployment.id, "group": group.id, "name": name_of(position), "held": held}
        here.tasks.call(source, ops.SNAPSHOT_TICKET, arguments, REQUEST_TIMEOUT_S).then(answered, failed)

    def offer(
        self,
        asker: NodeId,
        name: str,
        held: Sequence[object],
        ticket_owner: str,
        offered: Callable[[Ticket, Mapping[str, object]], None],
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
        size_bytes = min(wanted.size_bytes, changed_bytes) + shared_bytes  # Gary 0.14 reads only this size.
        details = {"parent": request.parent, "size_bytes": size_bytes, "shared_bytes": shared_bytes}
        group.here.questions.ask(request, lambda ticket: offered(ticket, details), failed)
