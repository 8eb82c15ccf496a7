"""What waits until all members of the deployment are upgraded: a newer document format, and a deploy that needs it.

The spec is stored on the disk of the node that received the deploy. That node writes it into the document as soon as
all members can read it, and drops it if another deploy comes first.

The node may be downgraded meanwhile, and an older Gary must not deploy a spec that it cannot read. Gary 0.1 ignores the
record. Gary 0.2 ignores it if it cannot parse the generation, so from format 3 on the format precedes the generation.
"""

from __future__ import annotations

from dataclasses import dataclass

from gary import formats
from gary import spec as specs
from gary.core.deployments.documents.draft import Draft
from gary.core.deployments.documents.state import State
from gary.core.deployments.node_interface import MemberNode
from gary.core.deployments.scheduling.assignment import live_members
from gary.core.deployments.scheduling.cluster_view import ClusterView
from gary.core.stored import stored_records
from gary.identity import DeploymentId, Generation, NodeId, rendezvous
from gary.spec import Spec, SpecError
from gary.storage.base import Write


@dataclass(frozen=True, slots=True)
class PendingDeploy:
    """A spec that waits for node upgrades before it is deployed, and the generation that it will become."""

    generation: Generation
    spec: Spec

    def write(self, deployment: DeploymentId) -> Write:
        format = specs.needed_format(self.spec)
        generation = f"format={format} {self.generation}" if format >= formats.PENDING_FORMAT else self.generation
        return stored_records.put_waiting(deployment, str(generation), specs.encode(self.spec))


def pending_deploy_in(raw: bytes) -> PendingDeploy | None:
    """Decode the pending deploy in a deployment's stored record; None if there is none that this version can read."""
    stored = stored_records.read_waiting(raw)
    if stored is None:
        return None
    format, _, generation = stored[0].removeprefix("format=").rpartition(" ")
    try:
        if format and int(format) > formats.READS:
            return None
        return PendingDeploy(Generation.parse(generation), specs.decode(stored[1]))
    except (ValueError, SpecError):
        return None


def raise_format(here: MemberNode, state: State, view: ClusterView, draft: Draft) -> None:
    """Switch the document to the new format once the cluster upgrade is finished and all members can read it."""
    settled = min(here.upgrade.settled, formats.AUTOMATIC)
    if state.format >= settled or unable_to_read(here, state, settled):
        return
    if rendezvous(str(settled), live_members(state, view))[:1] == [here.node]:
        draft.raise_format(settled)


def unable_to_read(here: MemberNode, state: State, format: int) -> tuple[NodeId, ...]:
    """Return the members whose Gary version is not known to read document format ``format``."""
    holders = state.holders if format > state.format else ()
    return tuple(node for node in holders if here.cluster.reads(node) < format)
