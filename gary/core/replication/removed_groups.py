"""End a group of a removed deployment, and put its data back into ordinary volumes and paths.

The steps are those of turning replication off. So a later deploy begins a new group, with the ordinary data. Each step
is on disk before the next one, and the export can be repeated after a crash.
"""

from __future__ import annotations

from collections.abc import Sequence

from gary.core.deployments.volumes.claims import HomeRecord
from gary.core.io.data_requests import DataOwner
from gary.core.io.snapshot_requests import (
    DiscardLiveData,
    ExportData,
    ExportedData,
    FindExported,
    OpenStore,
    StartFromSnapshot,
    TakeSnapshot,
    anonymous_volumes_of,
)
from gary.core.replication.failover import stages
from gary.core.replication.failover.protocol import Position, force
from gary.core.replication.failover.records import LiveStage, SavedGroup, Snapshot, name_of, note_of
from gary.core.replication.manager import ReplicationManager
from gary.core.replication.node_interface import ReplicatingNode
from gary.core.replication.store.local_store import readable_snapshots
from gary.core.tasks import Future, TaskFailed
from gary.model.identity import Slot
from gary.volumes.replication.snapshots import StoreContents

_KEPT_FOR = "the state when the data was exported"


class RemovedGroup:
    """This node's part in one group. ``open`` comes first. The coroutines raise ``TaskFailed``."""

    def __init__(self, here: ReplicatingNode, manager: ReplicationManager, saved: SavedGroup) -> None:
        self.saved = saved
        self._node = here
        self._manager = manager
        self._contents = StoreContents("")
        self._snapshots: Sequence[Snapshot] = ()

    async def open(self) -> None:
        if self.saved.has_store:
            self._update(await self._node.tasks.io(OpenStore(self.saved.store)))

    @property
    def has_live_data(self) -> bool:
        """Whether the store has data that may be newer than its snapshots."""
        return self._contents.has_live_data and self.saved.stage not in (LiveStage.STARTING, LiveStage.RELEASED)

    @property
    def newest(self) -> Snapshot | None:
        return self._snapshots[-1] if self._snapshots else None

    @property
    def slots(self) -> set[Slot]:
        owned, prefix = self.saved.owned or (), anonymous_volumes_of("")
        named = (name.removeprefix(prefix) for name in owned if name.startswith(prefix))
        return {self.saved.store.name, *(self.saved.slots or named)}

    def owned(self, homes: Sequence[HomeRecord]) -> frozenset[str]:
        """Return what the export may replace. If that is not stored, only the retained ``homes`` tell."""
        if self.saved.owned:
            return frozenset(self.saved.owned)
        sources = [source for home in homes if home.slot in self.slots for source in home.sources]
        volumes = (f"{self.saved.store.application}_{source}" for source in sources if not source.startswith("/"))
        return frozenset((*sources, *volumes, *map(anonymous_volumes_of, self.slots)))

    def taken_over(self, force_count: int) -> SavedGroup:
        """Return the state in which this node is the home, with its newest data. Raises ``TaskFailed``."""
        saved, newest = self.saved, self.newest
        if self.has_live_data:
            saved = stages.adopt(saved, saved.sources)
        elif newest is not None:
            saved = stages.start_from(saved, newest.position, newest.sources)
        else:
            raise TaskFailed("this host has no copy")
        ancestors = () if newest is None else (*newest.ancestors, newest.position)
        count = max([force_count, *(each.position.term.force + 1 for each in self._snapshots)])
        return stages.become_home(saved, force(saved.voter, count, ancestors), tuple(sorted(self.slots)))

    async def export(self, owned: frozenset[str], kept: frozenset[str] = frozenset()) -> list[str]:
        """Export the data if this node is the home. Then delete the live data, of which a snapshot is kept.

        Return the new names of the volumes and paths that had other data.
        """
        tasks, store, renamed = self._node.tasks, self.saved.store, []
        if self.saved.voter.is_home:
            if self.saved.stage is LiveStage.STARTING and self.saved.start_from is not None:
                self._update(await tasks.io(StartFromSnapshot(store, name_of(self.saved.start_from))))
                await self.save(stages.note_prepared(self.saved, self.saved.versions))
            if self._contents.has_live_data:  # An import that had not finished has left the ordinary data in place.
                await self._keep_snapshot()
                before = {each.mount: each.earlier for each in await self.exported()}
                await tasks.io(ExportData(store, self._owner, owned, kept))
                replaced = (each for each in await self.exported() if each.mount in before)
                renamed = [name for each in replaced for name in each.earlier if name not in before[each.mount]]
            await self.save(stages.note_exported(self.saved))
        if self.saved.stage is LiveStage.RELEASED:
            await tasks.io(DiscardLiveData(store))
            await self.save(stages.note_discarded(self.saved))
        return renamed

    async def exported(self) -> tuple[ExportedData, ...]:
        """Return the volumes and paths that this host has for the data of the group's last snapshot."""
        if (newest := self.newest) is None:
            return ()
        return await self._node.tasks.io(FindExported(self.saved.store, self._owner, newest.name))

    async def _keep_snapshot(self) -> None:
        here, record, newest = self._node, self.saved.voter.record, self.newest
        if newest is not None and newest.position.term == record.term and newest.reason == _KEPT_FOR:
            return
        taken = (each.position.sequence + 1 for each in self._snapshots if each.position.term == record.term)
        position, taken_s = Position(record.term, max((record.minimum, *taken))), float(here.clock.wall_s())
        snapshot = Snapshot(position, record.ancestors, taken_s, here.node, _KEPT_FOR, sources=self.saved.sources)
        self._update(await here.tasks.io(TakeSnapshot(self.saved.store, snapshot.name, note_of(snapshot))))

    @property
    def _owner(self) -> DataOwner:
        return DataOwner(self.saved.store.deployment, self.saved.store.application, self._node.node, {})

    def _update(self, contents: StoreContents) -> None:
        self._contents, self._snapshots = contents, readable_snapshots(contents, self._node.counters)

    async def save(self, saved: SavedGroup) -> None:
        if saved.store.deployment in self._node.deployments:
            raise TaskFailed("the application was deployed again")
        self.saved, written = saved, Future[float]()
        self._manager.save_removed(saved, written.set)
        await written
