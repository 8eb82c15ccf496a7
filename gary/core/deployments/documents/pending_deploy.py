"""Read a deploy that an earlier Gary has stored on this node, because some members were too old to read its spec.

Every member can read it now, so it is applied when the deployment is loaded. From format 3 on, the record has the
spec's format before the generation.
"""

from __future__ import annotations

from dataclasses import dataclass

from gary import spec as specs
from gary.core.storage import stored_records
from gary.model import formats
from gary.model.identity import Generation
from gary.spec import Spec, SpecError


@dataclass(frozen=True, slots=True)
class PendingDeploy:
    """A spec, and the generation that it will become."""

    generation: Generation
    spec: Spec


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
