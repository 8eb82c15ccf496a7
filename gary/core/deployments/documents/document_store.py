"""Keep one member's copy of a deployment's document on its disk.

Changes are appended, and a snapshot replaces them after every 400. ``crdt.replica`` validates each change, and rebuilds
the document if Automerge still panics. This module does not decide what the document contains.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from collections.abc import Set as AbstractSet

from gary.core.deployments.documents.document import Document
from gary.core.deployments.documents.draft import Draft
from gary.core.deployments.documents.state import State
from gary.core.deployments.node_interface import MemberNode
from gary.core.io.effects import Alarm, SetAlarm
from gary.core.storage.write_queue import After, WriteQueue
from gary.model.identity import DeploymentId, Slot
from gary.storage.base import AppendChanges, PutSnapshot, Write

CHANGES_PER_SNAPSHOT = 400
RETRY_WRITE_S = 2.0


class DocumentStore:
    """A deployment's document on this node. To change it, use ``DocumentSync.write``, which also tells the members.

    ``slots_here()``: the slots that have, or may have, a container on this node.

    ``durable_promises``: the slots whose promise by this node is on disk. ``durable_homes``: the slots for which the
    record that their data is on this node is on disk.
    """

    def __init__(
        self,
        id: DeploymentId,
        document: Document,
        here: MemberNode,
        slots_here: Callable[[], AbstractSet[Slot]],
        *,
        is_restored: bool,
    ) -> None:
        self.document = document
        self.slots_here = slots_here
        self._id = id
        self._node = here
        self.durable_promises = self._promised() if is_restored else frozenset()
        self.durable_homes = self._homes() if is_restored else frozenset()
        self._queue = WriteQueue(self._next_write_token, here.emit)
        self.is_writing_own = False
        """Whether this node has made a change since all writes were last on disk."""
        self._appended = 0
        """The number of writes appended on disk since the last snapshot."""

    @property
    def state(self) -> State:
        return self.document.state

    @property
    def failure(self) -> str:
        """The reason why writes to disk currently fail, or an empty string if they work."""
        return self._queue.failure

    @property
    def unwritten(self) -> int:
        """The number of writes that are not on disk yet."""
        return len(self._queue)

    @property
    def written(self) -> int:
        """The number of writes that have reached the disk."""
        return self._queue.written

    def commit(self, draft: Draft) -> bytes:
        """Apply ``draft`` in memory, and return the change to ``append``. It is empty if nothing changed."""
        change = self.document.commit(draft, self.slots_here)
        self.is_writing_own |= bool(change)
        return change

    def append(self, changes: tuple[bytes, ...], after: After) -> None:
        """Write ``changes``, which may be none, and call ``after`` once they and all earlier writes are on disk."""
        self._write((AppendChanges(self._id, changes),) if changes else (), after)

    def save(self, after: After = lambda at: None) -> None:
        """Write a full snapshot of the document to disk. This is done initially and after many appended changes."""
        self._appended = 0
        self._write((PutSnapshot(self._id, self.document.replica.save()),), after)

    def when_written(self, after: After) -> None:
        """Call ``after`` once all pending writes are on disk."""
        self._queue.add((), after)

    def _write(self, writes: Sequence[Write], after: After) -> None:
        self._appended += len(writes)
        if writes:
            self._node.advertising.reservations.invalidate(self._id)
        self.durable_promises &= self._promised()
        self.durable_homes &= self._homes()
        self._queue.add(writes, after)
        if self._appended >= CHANGES_PER_SNAPSHOT:
            self.save()

    def _next_write_token(self) -> int:
        token = self._node.next_number()
        self._node.writers[token] = self._id
        return token

    def persisted(self, token: int, now: float) -> bool:
        """Handle the completion of a disk write. Return False if the write does not belong to this document."""
        if not self._queue.persisted(token, now):
            return False
        if not self._queue:
            self.is_writing_own = False
            self.durable_promises, self.durable_homes = self._promised(), self._homes()
        return True

    def persist_failed(self, token: int, reason: str) -> bool:
        """Handle a failed disk write and schedule a retry. Return False if the write is not this document's."""
        if not self._queue.holds(token):
            return False
        if self._queue.persist_failed(reason):
            message = (
                f"cannot write the deployment's state to disk: {reason}; changes are on hold until a retry succeeds"
            )
            self._node.events.tell("storage", message, deployment=self.state.name)
        self._node.emit([SetAlarm(Alarm("rewrite", self._id, 0), RETRY_WRITE_S)])
        return True

    def rewrite(self) -> None:
        """Retry the disk writes that failed."""
        self._queue.retry()

    def hold_back(self, reason: str) -> None:
        """Hold all writes as if they had failed, because the agent could not record its own start on disk."""
        self._queue.persist_failed(reason)

    def _promised(self) -> frozenset[Slot]:
        return frozenset(promise.slot for promise in self.state.promises_of(self._node.node))

    def _homes(self) -> frozenset[Slot]:
        return frozenset(self.state.data.data_at(self._node.node))
