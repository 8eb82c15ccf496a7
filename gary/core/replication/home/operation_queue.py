"""Begin, order and end a home's moves, restores and shutdown. ``replication/operations.py`` has their phases."""

from __future__ import annotations

from collections.abc import Callable

from gary.core.io.data_requests import DataOwner
from gary.core.io.snapshot_requests import ImportData, PullSnapshot, TakeSnapshot
from gary.core.replication.failover.protocol import Position
from gary.core.replication.failover.records import LiveStage
from gary.core.replication.home.declined_nodes import DeclinedNodes
from gary.core.replication.home.handover import SHUTTING_DOWN, Handover, RequestedHandover, Shutdown
from gary.core.replication.home.restores import RestoredImport, SnapshotRestore
from gary.core.replication.home.snapshot_holds import SnapshotHolds
from gary.core.replication.operations import HomeOperation, SnapshotHold
from gary.core.replication.participant import Participant
from gary.core.replication.transfers import Transfers
from gary.model.errors import CommandError, ErrorCode
from gary.model.identity import NodeId
from gary.volumes.base import DataMount


class OperationQueue:
    """The home advances one operation at a time, the ``current`` one.

    ``move``, ``snapshot_restore`` and ``shutdown`` are the latest of their kinds, whose results are still asked for
    when they are over. ``on_replaced`` is called when an import has replaced the live data.
    """

    def __init__(
        self,
        group: Participant,
        transfers: Transfers,
        holds: SnapshotHolds,
        declined: DeclinedNodes,
        *,
        on_replaced: Callable[[], None],
        on_cancel: Callable[[], None],
    ) -> None:
        self.move: RequestedHandover | None = None
        self.snapshot_restore: SnapshotRestore | None = None
        self.shutdown: Shutdown | None = None
        self._group = group
        self._transfers = transfers
        self._holds = holds
        self._declined = declined
        self._on_replaced = on_replaced
        self._on_cancel = on_cancel
        self._operations: list[HomeOperation] = []
        """The current operation, and those that wait for it. A shutdown stays when it is over."""

    @property
    def is_empty(self) -> bool:
        return not self._operations

    @property
    def current(self) -> HomeOperation | None:
        return next((each for each in self._operations if not each.is_over), None)

    @property
    def is_running(self) -> bool:
        return self.current is not None

    @property
    def handovers(self) -> list[Handover]:
        return [each for each in self._operations if isinstance(each, Handover)]

    @property
    def target(self) -> NodeId:
        """The node to which the current operation hands over, or an empty string."""
        return operation.target if isinstance(operation := self.current, Handover) else ""

    @property
    def stopping(self) -> HomeOperation | None:
        """The first operation for which the services must be stopped."""
        return next((each for each in self._operations if each.stops_services), None)

    def drop_ended(self) -> None:
        self._operations = [each for each in self._operations if not each.is_over or each is self.shutdown]

    def hand_over(self, target: NodeId) -> RequestedHandover:
        """Move the group to ``target`` without losing a write. The operation is over once the target may take over."""
        if isinstance(current := self.current, RequestedHandover) and current.target == target:
            return current
        self._check_idle()
        self._declined.forget(target)
        self.move = RequestedHandover(self._group, self._holds.add, target)
        self._operations.append(self.move)
        return self.move

    def restore(self, position: Position, source: NodeId) -> SnapshotRestore:
        """Go back to the snapshot at ``position``, which ``source`` has. The present state is kept as a snapshot."""
        self._check_idle()
        self._group.store.forget_failure(PullSnapshot)
        self.snapshot_restore = SnapshotRestore(self._group, self._transfers, position, source)
        self._operations.append(self.snapshot_restore)
        return self.snapshot_restore

    def import_restored(
        self, owner: DataOwner, mounts: tuple[DataMount, ...], kept: Position | None = None, *, is_partial: bool = False
    ) -> RestoredImport:
        """Import the ordinary ``mounts`` and the owner's anonymous volumes. See ``RestoredImport``."""
        self._check_idle()
        self._group.store.forget_failure(ImportData)
        request = ImportData(self._group.saved.store, owner, mounts)
        operation = RestoredImport(self._group, request, self._on_replaced, kept, is_partial=is_partial)
        self._operations.append(operation)
        return operation

    def hold_snapshot(self) -> SnapshotHold:
        """Take a snapshot, and keep it until the caller ends the hold. Its ``position`` is set once it exists."""
        self._check_idle()
        self._holds.add(hold := SnapshotHold(began_at=self._group.now))
        return hold

    def _check_idle(self) -> None:
        """Raise ``CommandError`` unless a command may begin an operation or a hold now."""
        group = self._group
        if not group.voter.is_home or group.spec is None or group.saved.stage is not LiveStage.READY:
            raise CommandError(ErrorCode.CONFLICT, "the replicated data is not ready on this node", "see 'gary status'")
        if self.shutdown is not None:
            raise CommandError(ErrorCode.CONFLICT, SHUTTING_DOWN, "see 'gary status'")
        if self.is_running:
            raise CommandError(ErrorCode.CONFLICT, "a move or a restore of the service is running")
        if reason := group.deployment.local_slots.one_offs.reason_to_wait(group.data_slots):
            raise CommandError(ErrorCode.CONFLICT, reason, "try again when it has ended")
        group.store.forget_failure(TakeSnapshot)
        group.wake(group.now)

    def begin_shutdown(self) -> None:
        """Cancel the current operation, or wait for it if it is committed, and then hand over."""
        self.cancel(SHUTTING_DOWN)
        self.shutdown = Shutdown(self._group, self._holds.add)
        self._operations.append(self.shutdown)

    def interrupt_with(self, operation: HomeOperation) -> None:
        """Put a resignation before an operation that this host cannot finish. That continues if the home stays."""
        self._operations.insert(0, operation)

    def cancel(self, reason: str) -> None:
        """End the operations that are not committed, and the holds that still wait."""
        for operation in self._operations:
            operation.cancel(reason)
        self._on_cancel()
        self._holds.cancel(reason)

    def end(self, error: str) -> None:
        """End the committed operations too, because the group does not continue from this node's live data."""
        for operation in self._operations:
            operation.end(error)
        self.cancel(error)
