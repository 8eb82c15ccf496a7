"""The home of a volume or path that only the containers of ``gary run`` write. No IO.

No slot has a claim to it, so the first run claims it. A service that is deployed with it
later follows that claim, and then outranks it with its own.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from gary.core.deployments.documents.draft import Draft
from gary.core.deployments.documents.state import State
from gary.core.deployments.volumes.claims import VolumeClaim, since_after
from gary.model.identity import NodeId

_INDEX: Final = "1"


def node_with(state: State, source: str) -> NodeId:
    """Return the node with the newest data of a volume or path, or an empty string if it has none."""
    return next((claim.node for claim in state.data.locations.claims_to((source,), _INDEX)), "")


def claim_for_run(state: State, draft: Draft, sources: Iterable[str], node: NodeId) -> None:
    assert state.effective is not None
    for name in state.data.locations.names(sources):
        since = since_after(state.data.locations.claims_to((name,), _INDEX), state.effective.clock, 1)
        draft.claim(VolumeClaim(name, _INDEX, node, since, 1, is_of_run=True))


def run_data_on(state: State, node: NodeId) -> list[str]:
    """Return the volumes and paths whose newest data a run has written on ``node``."""
    claims = (claim for claim in state.volume_claims if claim.is_of_run and claim.node == node)
    return sorted({claim.name for claim in claims if state.data.locations.find(claim.name, claim.index) == claim})
