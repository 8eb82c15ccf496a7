"""Delete a store with all its data, because an operator has asked for that."""

from __future__ import annotations

from gary.core.io.snapshot_requests import DeleteSnapshots, DiscardLiveData, OpenStore, RemoveStore
from gary.core.tasks import Tasks
from gary.data.snapshots import Store


async def delete_store(tasks: Tasks, store: Store) -> None:
    """Empty and remove ``store``, which no group uses. Raises ``TaskFailed``."""
    await tasks.io(OpenStore(store))
    contents = await tasks.io(DiscardLiveData(store))
    await tasks.io(DeleteSnapshots(store, tuple(snapshot.name for snapshot in contents.snapshots)))
    await tasks.io(RemoveStore(store))
