"""Remember when Gary has last used each ordinary volume and path of this host.

A move or a release leaves an outdated copy behind. If that has not changed since, a later deploy can ignore it.

The records are ``used/<deployment>`` in the table ``deployment``. Each maps the hash of a name to a Unix time, because
only members may store the name (rule 2). After a removal, they also have the content hash of each upload that the host
has received, so that the next deploy can tell that nothing has written to it.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

import msgpack

from gary.core.deployments.documents.state import State
from gary.core.deployments.replication.replicated_groups import replicated_slots
from gary.core.deployments.volumes.data_mounts import written_in_any_spec
from gary.core.deployments.volumes.data_places import all_copies
from gary.core.storage.stored_records import unpack_or_none
from gary.core.volumes.path_search import salted_hash
from gary.model.identity import DeploymentId, NodeId, Slot
from gary.storage.base import DeleteRecord, PutRecord, Table, Write

_PREFIX: Final = "used/"


class DataUses:
    """``records``: the table ``deployment`` when the agent started."""

    def __init__(self, records: Mapping[str, bytes]) -> None:
        self._ends: dict[DeploymentId, dict[str, float]] = {
            name.removeprefix(_PREFIX): {key: at_s for key, at_s in ends.items() if isinstance(at_s, float)}
            for name, raw in records.items()
            if name.startswith(_PREFIX) and isinstance(ends := unpack_or_none(raw), dict)
        }

    def last(self, name: str) -> tuple[float, DeploymentId]:
        """Return when the last use of a volume or path has ended, and whose it was; or else 0 and an empty string."""
        uses = ((ends.get(salted_hash(id, name), 0.0), id) for id, ends in self._ends.items())
        return max((use for use in uses if use[0]), default=(0.0, ""))

    def was_uploaded(self, id: DeploymentId, hashed: str) -> bool:
        """``hashed``: a content hash, salted with ``id``."""
        return hashed in self._ends.get(id, {})

    def note(self, id: DeploymentId, names: Iterable[str], wall_s: float) -> list[Write]:
        """Record that the deployment has used ``names`` until now. Return the disk writes."""
        if not (ends := {salted_hash(id, name): float(wall_s) for name in sorted(names)}):
            return []
        self._ends[id] = self._ends.get(id, {}) | ends
        return [PutRecord(Table.DEPLOYMENT, _PREFIX + id, msgpack.packb(self._ends[id]))]

    def forget(self, id: DeploymentId) -> list[Write]:
        return [DeleteRecord(Table.DEPLOYMENT, _PREFIX + id)] if self._ends.pop(id, None) else []

    def note_stopped(self, id: DeploymentId, state: State, node: NodeId, slot: Slot, wall_s: float) -> list[Write]:
        """Record that ``node`` has stopped a container of ``slot``. Return the disk writes."""
        last = state.before_removal
        has_written = any((copy.node, copy.slot) == (node, slot) for copy in all_copies(last))
        is_ordinary = has_written and slot not in replicated_slots(last) and state.drill is None
        names = written_in_any_spec(last, (slot,)) if is_ordinary else set()
        if state.is_removed and state.drill is None and (service := last.service(slot)):
            mounts = (mount for mount in service.mounts if mount.payload and not mount.read_only)
            names.update(mount.imprint for mount in mounts if node != mount.original_at)
        return self.note(id, names, wall_s)
