"""The changes of ``LiveStage``, as pure functions of one node's durable state for a group.

A stage is stored before the store is asked to change, and the next one when that has succeeded. A restarted agent
therefore repeats the unfinished step. Each function also changes the fields that must reach the disk with the stage.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from enum import Enum, auto
from typing import Final

from gary.core.replication.failover.protocol import Position, Record, Voter, learn, revise, step_down
from gary.core.replication.failover.records import LiveStage, SavedGroup, SlotVersions
from gary.model.identity import Slot


class Event(Enum):
    IMPORT_BEGAN = auto()
    SNAPSHOT_CHOSEN = auto()
    PREPARED = auto()
    ADOPTED = auto()
    RELEASED = auto()
    STILL_USED = auto()
    UNKNOWN_DATA_KEPT = auto()
    DISCARDED = auto()
    STORE_DELETED = auto()


_IN_USE: Final = (LiveStage.IMPORTING, LiveStage.STARTING, LiveStage.READY)
_ANY: Final = tuple(LiveStage)

TRANSITIONS: Final[Mapping[Event, Mapping[LiveStage, LiveStage]]] = {
    # Released data is discarded first, or the import would add to it.
    Event.IMPORT_BEGAN: {LiveStage.NONE: LiveStage.IMPORTING},
    # By a takeover, a restore, or the export of a removed application, which may have stopped in any stage.
    Event.SNAPSHOT_CHOSEN: dict.fromkeys(_ANY, LiveStage.STARTING),
    Event.PREPARED: dict.fromkeys(_IN_USE, LiveStage.READY),
    # The stored stage is older than the store, and says nothing about it.
    Event.ADOPTED: dict.fromkeys(_ANY, LiveStage.READY),
    Event.RELEASED: dict.fromkeys(_IN_USE, LiveStage.RELEASED),
    Event.STILL_USED: {LiveStage.RELEASED: LiveStage.NONE},
    # The node may have adopted the data while the store was busy with one of these two. It then stays in use.
    Event.UNKNOWN_DATA_KEPT: {LiveStage.NONE: LiveStage.RELEASED, LiveStage.READY: LiveStage.READY},
    Event.DISCARDED: {LiveStage.RELEASED: LiveStage.NONE, LiveStage.READY: LiveStage.READY},
    Event.STORE_DELETED: dict.fromkeys(_ANY, LiveStage.NONE),
}
"""For each event, the stages in which it can happen, and the stage that follows."""


def _after(event: Event, saved: SavedGroup) -> SavedGroup:
    assert saved.stage in TRANSITIONS[event], f"{event.name} cannot happen in the stage {saved.stage}"
    return replace(saved, stage=TRANSITIONS[event][saved.stage])


# Getting live data. ``become_home`` completes each of the first three.


def begin_import(saved: SavedGroup, sources: tuple[str, ...]) -> SavedGroup:
    """Begin a group with the ordinary volumes and paths ``sources``."""
    return replace(_after(Event.IMPORT_BEGAN, saved), sources=sources)


def start_from(saved: SavedGroup, position: Position, sources: tuple[str, ...] | None) -> SavedGroup:
    """Decide that the snapshot at ``position`` replaces the live data."""
    return replace(_after(Event.SNAPSHOT_CHOSEN, saved), start_from=position, sources=sources)


def adopt(saved: SavedGroup, sources: tuple[str, ...] | None) -> SavedGroup:
    """Use the live data that is in the store, although the stored state may not know of it."""
    return replace(_after(Event.ADOPTED, saved), start_from=None, sources=sources)


def become_home(saved: SavedGroup, voter: Voter, slots: tuple[Slot, ...]) -> SavedGroup:
    """Begin the term of ``voter``. Other voters could elect another home, so with them nothing runs without a lease."""
    return replace(saved, voter=voter, slots=slots, is_fenced=saved.is_fenced or len(voter.record.all_voters) > 1)


def note_prepared(saved: SavedGroup, versions: SlotVersions) -> SavedGroup:
    """The store has imported data or started from a snapshot. ``versions`` have been healthy on that data."""
    return replace(_after(Event.PREPARED, saved), start_from=None, versions=versions)


# Giving it up


def release(saved: SavedGroup, voter: Voter) -> SavedGroup:
    """Allow deleting the live data, whose writes are in a snapshot. ``voter`` has stepped down or handed over."""
    assert voter.live is None
    return replace(_after(Event.RELEASED, saved), voter=voter, start_from=None)


def note_exported(saved: SavedGroup) -> SavedGroup:
    """The home has moved the data back into ordinary volumes, which ends the group."""
    return release(saved, _ended(saved.voter))


def end_without_data(saved: SavedGroup, forced: Voter, slots: tuple[Slot, ...]) -> SavedGroup:
    """End a group whose home is lost. The node has ``forced`` a term only to say so, and its stage stays."""
    return replace(saved, voter=_ended(forced), slots=slots)


def learn_end(saved: SavedGroup, record: Record) -> SavedGroup:
    """Another node has exported the data of a removed application, so this node's copy is outdated."""
    return replace(saved, voter=learn(saved.voter, record))


def _ended(home: Voter) -> Voter:
    return step_down(revise(home, replace(home.record, is_ended=True)))


def note_still_used(saved: SavedGroup) -> SavedGroup:
    """A container has run on the released data, so that needs another snapshot, like unknown data."""
    return _after(Event.STILL_USED, saved)


def note_unknown_data_kept(saved: SavedGroup) -> SavedGroup:
    """A snapshot now has the live data of which the agent has no record."""
    return _after(Event.UNKNOWN_DATA_KEPT, saved)


def note_discarded(saved: SavedGroup) -> SavedGroup:
    """The store has deleted the released live data."""
    return _after(Event.DISCARDED, saved)


def delete_store(saved: SavedGroup) -> SavedGroup:
    """Forget the data that an operator deletes. The terms stay, so that none is used twice."""
    deleted = _after(Event.STORE_DELETED, saved)
    return replace(deleted, voter=step_down(saved.voter), start_from=None, has_store=False, owned=())
