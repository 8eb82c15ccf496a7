"""A deploy that waits until all members of the deployment are upgraded to a Gary version that can read it.

The spec is stored on the disk of the node that received the deploy. That node writes it into the document as soon as
all members can read it, and drops it if another deploy comes first.

The node may be downgraded meanwhile, and an older Gary must not deploy a spec that it cannot read. Gary 0.1 ignores the
record. Gary 0.2 ignores it if it cannot parse the generation, so from format 3 on the format precedes the generation.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from gary import formats
from gary import spec as specs
from gary.core import stored_records
from gary.identity import DeploymentId, Generation
from gary.spec import Spec, SpecError
from gary.storage.base import Write

_FORMAT_IS_WRITTEN_SINCE: Final = 3


@dataclass(frozen=True, slots=True)
class PendingDeploy:
    """A spec that waits for node upgrades before it is deployed, and the generation that it will become."""

    generation: Generation
    spec: Spec

    def write(self, deployment: DeploymentId) -> Write:
        format = specs.needed_format(self.spec)
        generation = f"format={format} {self.generation}" if format >= _FORMAT_IS_WRITTEN_SINCE else self.generation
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
