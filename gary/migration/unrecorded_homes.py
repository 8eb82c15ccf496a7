"""Find the slots whose data has no home record, because they ran in format 1. No IO.

In format 1, a node that has promised a slot may have its data, even if the container is not healthy. The migrated
document lists the claims of those promises. It does not name their nodes as homes, because the slot may have moved
since the copy was last synced.

A stopped slot has no promise. A withdrawn one proves nothing, because a later one may have been lost to compaction or
with its node's membership. So the document also lists the slots that may have run, and one without a home waits until
an operator names its host (see ``data_check``). Releases before 0.18 raised a document without such a list. That is
assumed if it has no history records, which every later generation would have.
"""

from __future__ import annotations

from typing import Final

from gary.core.deployments.documents.document import Document
from gary.core.deployments.documents.state import UNASSIGNED_MAX, State
from gary.model.identity import Slot
from gary.spec import Mode

_FORMAT_WITH_LIST: Final = 8


def unrecorded_homes(document: Document, format: int) -> list[object] | None:
    """Return the value of the fact ``early`` for a document that had ``format``, or None if it needs none."""
    if format >= _FORMAT_WITH_LIST or (state := document.state).history or state.effective is None:
        return None
    promised = [each for each in state.promises if format == 1 and state.data.has_data(each.slot)]
    slots = sorted(_stopped_slots(state).union(each.slot for each in promised))
    claims = [[each.claim.lamport, each.claim.node] for each in promised]
    return [claims, [[state.effective.instance, slot] for slot in slots]] if slots else None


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
