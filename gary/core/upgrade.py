"""Track the progress of a rolling upgrade of Gary across the cluster, and store it on disk.

While nodes are upgraded one by one, each can still be downgraded. That ends when an operator runs
``gary upgrade --finish`` on any node: the cluster is then *settled* on a data format. Every node advertises the settled
format that it knows, and the highest one wins. From then on, deployments are written in that format automatically.

The disk records the format that Gary must support, so an older version that is started by mistake exits at once.
"""

from __future__ import annotations

from collections.abc import Sequence

from gary import formats
from gary.core.stored import stored_records
from gary.storage.base import Need, Stored, Table, Write


class Upgrade:
    """The data format to which the cluster has finished upgrading, as far as this node knows.

    If ``is_founded`` is false, the node is creating a new cluster, which starts with the newest format.
    """

    def __init__(self, stored: Stored, *, is_founded: bool) -> None:
        self._stored = max(formats.FIRST, stored_records.read_node(stored.records[Table.NODE]).settled)
        self.settled = self._stored if is_founded else formats.READS
        self._needed = stored.needed

    def hear(self, settled: int) -> bool:
        """Record that the cluster has finished upgrading to the data format ``settled``. Return whether that is new.

        The value is capped at the newest supported format, so that a peer cannot make the disk require an unknown one.
        """
        before, self.settled = self.settled, max(self.settled, min(settled, formats.READS))
        return self.settled > before

    def join(self) -> None:
        """Reset the upgrade progress, because this node is joining another cluster whose progress is unknown."""
        self.settled = formats.FIRST

    def writes(self, held: int) -> Sequence[Write]:
        """Return the disk writes that save the upgrade progress, if any. ``held``: the newest format of a local
        document.
        """
        writes: list[Write] = []
        if self.settled != self._stored:
            self._stored = self.settled
            writes.append(stored_records.put_settled(self.settled))
        return [*writes, *self._need(max(self.settled, held))]

    def needs(self, format: int) -> Sequence[Write]:
        """Return the writes that mark the disk as requiring data format ``format``, due before any document in it."""
        return self._need(format) if format > self._needed else ()

    def _need(self, format: int) -> Sequence[Write]:
        needed = min(format, formats.READS)
        if needed == self._needed:
            return ()
        self._needed = needed
        return (Need(needed),)
