"""Raise a document to the format that every node of the cluster reads. No IO.

Each member does this when it first sees the document, without waiting for the others. The highest format wins, so
several members may do it at once, and a member with an outdated copy does no harm.

Only format 1 means something else afterwards. It has no home records, so a node that has promised a slot may have its
data, even if the container is not healthy. The raised document lists the claims of those promises. It does not name
their nodes as homes, because the slot may have moved since the copy was last synced.

A stopped slot has no promise. A withdrawn one proves nothing, because a later one may have been lost to compaction or
with its node's membership. So the document also lists the slots that may have run, and one without a home waits until
an operator names its host (see ``data_check``). An earlier release may have raised the document without such a list.
That is assumed if it has no history records, which every later generation would have.
"""

from __future__ import annotations

from gary.core.deployments.documents.draft import Draft
from gary.core.deployments.documents.state import UNASSIGNED_MAX, State
from gary.model import formats
from gary.model.identity import Slot
from gary.spec import Mode


def raise_format(state: State, draft: Draft) -> None:
    if state.format >= formats.FLOOR:
        return
    draft.raise_format(formats.FLOOR)
    promised = [each for each in state.promises if state.format == formats.FIRST and state.data.has_data(each.slot)]
    if not state.history and (slots := _stopped_slots(state).union(each.slot for each in promised)):
        draft.record_early_data([each.claim for each in promised], sorted(slots))


def _stopped_slots(state: State) -> set[Slot]:
    """Return those with data. Compaction may have dropped the specs in which they ran, so a first replica counts."""
    earlier = (
        f"{service.name}/{index}"
        for spec in state.specs.values()
        for service in spec.services
        if service.mode is Mode.REPLICATED
        for index in range(1, max(1, min(service.replicas, UNASSIGNED_MAX)) + 1)
    )
    return {slot for slot in earlier if state.data.has_data(slot) and not state.wants(slot)}
