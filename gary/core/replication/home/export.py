"""End a group that is no longer replicated."""

from __future__ import annotations

from collections.abc import Callable

from gary.core.deployments.replication.replicated_groups import replica_with_same_paths
from gary.core.io.snapshot_requests import ExportData, StartFromSnapshot
from gary.core.replication.document_entry import publish
from gary.core.replication.failover import stages
from gary.core.replication.failover.records import LiveStage, name_of
from gary.core.replication.live_snapshots import take_snapshot
from gary.core.replication.participant import Participant
from gary.model.identity import Slot


def export_conflict(group: Participant) -> Slot:
    """Return the replica whose ordinary data an export of this group would replace, or an empty string."""
    return replica_with_same_paths(group.state, group.slots)


def is_exporting(group: Participant) -> bool:
    """An export that is running ends the group, even if a later deploy has it again."""
    return group.store.running is ExportData or (group.spec is None and not group.saved.is_fenced)


def export_data(group: Participant, on_prepared: Callable[[], None]) -> None:
    """Move the data back into ordinary volumes, and end the group."""
    store = group.store

    def end() -> None:
        if group.voter.is_home:
            group.save(stages.note_exported(group.saved))
            publish(group)
            group.tell("the data is no longer replicated")

    def export() -> None:
        store.change(ExportData(group.saved.store, group.owner, frozenset(group.saved.owned or ())), end)

    kept_for = "the state before a deploy changed what is replicated"
    if group.saved.stage is LiveStage.STARTING and group.saved.start_from is not None:
        store.change(StartFromSnapshot(group.saved.store, name_of(group.saved.start_from)), on_prepared)
    elif not store.has_live_data:
        if not store.is_busy and not store.may_have_imported:
            end()
    elif ExportData in store.errors:
        export()
    else:
        take_snapshot(group, group.record.term, lambda _: export(), kept_for)
