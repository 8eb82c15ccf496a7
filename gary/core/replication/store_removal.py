"""Delete a store with all its data, because an operator has asked for that."""

from __future__ import annotations

from collections.abc import Callable

from gary.core.io_requests import IoRequests
from gary.core.snapshot_requests import DeleteSnapshots, DiscardLiveData, OpenStore, RemoveStore
from gary.data.snapshots import Store, StoreContents


def delete_store(questions: IoRequests, store: Store, done: Callable[[str], None]) -> None:
    """Empty and remove ``store``, which no group uses. ``done`` gets the reason for a failure, or an empty string."""

    def opened(contents: StoreContents) -> None:
        questions.ask(DiscardLiveData(store), discarded, done)

    def discarded(contents: StoreContents) -> None:
        questions.ask(DeleteSnapshots(store, tuple(snapshot.name for snapshot in contents.snapshots)), emptied, done)

    def emptied(contents: StoreContents) -> None:
        questions.ask(RemoveStore(store), lambda _: done(""), done)

    questions.ask(OpenStore(store), opened, done)
