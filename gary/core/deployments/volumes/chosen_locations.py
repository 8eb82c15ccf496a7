"""Record the data that a deploy has chosen, so that it outranks whatever earlier deployments have left. No IO."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace

from gary.core.deployments.documents.draft import Draft
from gary.core.deployments.documents.state import State
from gary.core.deployments.volumes.claims import VolumeClaim


def with_locations(state: State, chosen: Iterable[VolumeClaim]) -> State:
    """Return ``state`` as it will be after ``record_locations``."""
    return replace(state, volume_claims=(*state.volume_claims, *added)) if (added := tuple(chosen)) else state


def record_locations(draft: Draft, chosen: Iterable[VolumeClaim], clock: int) -> None:
    """``clock``: that of the deploy's generation."""
    for location in chosen:
        draft.claim(replace(location, since=max(location.since, clock)))
