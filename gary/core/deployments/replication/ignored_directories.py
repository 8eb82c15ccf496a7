"""Notice a directory that appears at a host path whose data is in replicated storage. No IO.

The service never sees it, so whoever has created it reads or writes the wrong data. What a host already has at the
first look is not reported: that is usually a checkout, or a finding that the operator has accepted.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from enum import IntEnum, auto

from gary.core.deployments.documents.state import State
from gary.core.deployments.volumes.data_findings import DataFinding
from gary.core.deployments.volumes.data_mounts import is_replicated_path
from gary.core.io.directory_requests import Contents, Directory
from gary.model.identity import NodeId, Slot
from gary.model.problem_codes import ProblemCode
from gary.spec.host_data import FILE, host_path_of, is_within
from gary.volumes.base import DataMount


class _Use(IntEnum):
    NONE = auto()
    CREATED = auto()
    FILLED = auto()


class IgnoredDirectories:
    def __init__(self, node: NodeId) -> None:
        self._node = node
        self._uses: dict[DataMount, _Use] = {}

    @property
    def is_watching(self) -> bool:
        return bool(self._uses)

    def updated(
        self,
        findings: Collection[DataFinding],
        state: State,
        found: Mapping[DataMount, Directory],
        running: Mapping[DataMount, Slot],
    ) -> set[DataFinding]:
        """Return ``findings`` after a look. ``running``: the data in use, which no import or export is changing."""
        reported = {each.name: each.slot for each in findings if each.code == ProblemCode.DATA_IGNORED}
        result = {each for each in findings if each.code != ProblemCode.DATA_IGNORED}
        uses = {m: _use_of(seen) for m, seen in found.items() if seen.is_replicated and _must_be_unused(state, m.name)}
        self._uses = {mount: min(use, self._uses.get(mount, use)) for mount, use in uses.items()}
        for mount, use in uses.items():
            is_news = mount in running and use > self._uses[mount]
            if is_news or (mount.name in reported and use is not _Use.NONE):
                self._uses[mount], slot = use, running.get(mount) or reported[mount.name]
                what = "put files into" if use is _Use.FILLED else "created the empty directory"
                cause = f"something has {what} {mount.name}, but the service's data is in replicated storage"
                result.add(DataFinding(self._node, slot, ProblemCode.DATA_IGNORED, mount.name, cause))
        return result


def _use_of(seen: Directory) -> _Use:
    if seen.contents is Contents.FILLED:
        return _Use.FILLED
    return _Use.CREATED if seen.contents is Contents.EMPTY and seen.path != seen.disk else _Use.NONE


def _must_be_unused(state: State, path: str) -> bool:
    """A deploy uploads single files and read-only mounts from their paths, and an excluded mount stays at its path."""
    return is_replicated_path(state, path) and not any(
        mount.imprint.startswith(FILE) or (mount.read_only and mount.payload) or mount.target in service.exclude_data
        for service in state.services.values()
        for mount in service.mounts
        if is_within(host_path_of(mount), path)
    )
