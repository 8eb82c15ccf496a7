"""Record the data that a deploy has chosen, so that it outranks whatever earlier deployments have left. No IO."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace

from gary.core.deployments.documents.draft import Draft
from gary.core.deployments.documents.state import State
from gary.core.deployments.volumes.volume_locations import Location


def with_locations(state: State, chosen: Iterable[Location]) -> State:
    """Return ``state`` as it will be after ``record_locations``."""
    return replace(state, located=(*state.located, *added)) if (added := tuple(chosen)) else state


def record_locations(draft: Draft, chosen: Iterable[Location], clock: int) -> None:
    """``clock``: that of the deploy's generation."""
    for location in chosen:
        draft.locate(replace(location, since=max(location.since, clock)))
