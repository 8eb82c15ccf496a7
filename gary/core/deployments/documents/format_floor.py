"""Raise a document to the format that every node of the cluster reads. No IO.

Each member does this when it first sees the document, without waiting for the others. The highest format wins, so
several members may do it at once, and a member with an outdated copy does no harm.

Only format 1 means something else afterwards. It has no home records, so a node that has promised a slot may have its
data, even if the container is not healthy. The raised document lists the claims of those promises. It does not name
their nodes as homes, because the slot may have moved since the copy was last synced.
"""

from __future__ import annotations

from gary import formats
from gary.core.deployments.documents.draft import Draft
from gary.core.deployments.documents.state import State


def raise_format(state: State, draft: Draft) -> None:
    if state.format >= formats.FLOOR:
        return
    draft.raise_format(formats.FLOOR)
    claims = [promise.claim for promise in state.promises if state.has_data(promise.slot)]
    if state.format == formats.FIRST and claims:
        draft.record_early_claims(claims)
