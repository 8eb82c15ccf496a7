"""The stage of a node's live data agrees with its term after each change."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gary.core.replication.failover import stages
from gary.core.replication.failover.protocol import Position, Voter, force
from gary.core.replication.failover.records import LiveStage, SavedGroup
from gary.volumes.replication.snapshots import Store

NEW = SavedGroup(Store("id", "shop", "group", "db/1"), Voter("A"))


def _as_home(saved):
    return stages.become_home(saved, force(saved.voter, 0, ()), ("db/1",))


STEPS = {
    stages.Event.IMPORT_BEGAN: lambda saved: _as_home(stages.begin_import(saved, ("data",))),
    stages.Event.SNAPSHOT_CHOSEN: lambda saved: _as_home(stages.start_from(saved, Position(), None)),
    stages.Event.PREPARED: lambda saved: stages.note_prepared(saved, ()),
    stages.Event.ADOPTED: lambda saved: _as_home(stages.adopt(saved, None)),
    stages.Event.RELEASED: stages.note_exported,
    stages.Event.STILL_USED: stages.note_still_used,
    stages.Event.UNKNOWN_DATA_KEPT: stages.note_unknown_data_kept,
    stages.Event.DISCARDED: stages.note_discarded,
    stages.Event.STORE_DELETED: stages.delete_store,
}
HOME = STEPS[stages.Event.ADOPTED](NEW)


@given(st.lists(st.sampled_from(stages.Event), min_size=20))
def test_only_data_without_a_term_may_be_deleted_and_only_a_start_names_a_snapshot(events):
    saved = NEW
    for event in events:
        if saved.stage in stages.TRANSITIONS[event]:
            saved = STEPS[event](saved)

        assert (saved.voter.live is None) == (saved.stage in (LiveStage.NONE, LiveStage.RELEASED))
        assert (saved.start_from is not None) == (saved.stage is LiveStage.STARTING)


@pytest.mark.parametrize("late_result", [stages.note_unknown_data_kept, stages.note_discarded])
def test_a_late_result_of_cleaning_up_leaves_a_home_ready(late_result):
    assert late_result(HOME) == HOME


def test_an_import_over_live_data_is_impossible():
    with pytest.raises(AssertionError, match="IMPORT_BEGAN cannot happen in the stage ready"):
        stages.begin_import(HOME, ("data",))
