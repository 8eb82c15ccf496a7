"""A spec that was deployed before all who hold the document can read it.

It waits on the disk of the node that was asked. That node writes it into the document as soon as all can read it. If
something else is deployed meanwhile, it is dropped.

The node can go back to an older Gary meanwhile, which must not deploy a spec that it cannot read. Gary 0.1 ignores the
record. Gary 0.2 ignores it if it cannot parse the generation, so from format 3 on the format precedes the generation.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from gary import formats
from gary import spec as specs
from gary.core import records
from gary.identity import DeploymentId, Generation
from gary.spec import Spec, SpecError
from gary.storage.base import Write

_FORMAT_IS_WRITTEN_SINCE: Final = 3


@dataclass(frozen=True, slots=True)
class PendingDeploy:
    """``generation``: the one that it is going to be."""

    generation: Generation
    spec: Spec

    def write(self, deployment: DeploymentId) -> Write:
        format = specs.needed_format(self.spec)
        generation = f"format={format} {self.generation}" if format >= _FORMAT_IS_WRITTEN_SINCE else self.generation
        return records.put_waiting(deployment, str(generation), specs.encode(self.spec))


def pending_deploy_in(raw: bytes) -> PendingDeploy | None:
    """What waits, by the record of a deployment; None if nothing does that this Gary can read."""
    said = records.read_waiting(raw)
    if said is None:
        return None
    format, _, generation = said[0].removeprefix("format=").rpartition(" ")
    try:
        if format and int(format) > formats.READS:
            return None
        return PendingDeploy(Generation.parse(generation), specs.decode(said[1]))
    except (ValueError, SpecError):
        return None
