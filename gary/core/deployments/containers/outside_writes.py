"""Warn about a replicated container that keeps changing files outside its mounts, which a failover loses.

A directory is reported once two looks have found new changes in it. That those files matter is a guess (rule 14). The
finding lasts as long as the container that has them, or until the service's label ``IGNORE_WRITES`` covers them.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from functools import partial
from posixpath import commonpath, normpath

from gary.core.deployments.documents.state import State
from gary.core.deployments.node_interface import MemberNode
from gary.core.deployments.volumes.data_findings import DataFinding
from gary.core.io.io_requests import FindOutsideWrites
from gary.model.identity import DeploymentId, Slot, is_one_off
from gary.model.problem_codes import ProblemCode
from gary.runtime.base import Container, ContainerState
from gary.spec import RuntimeName, Service
from gary.spec.host_data import is_within

IGNORE_WRITES = "gary.ignore-writes"
INTERVAL_S = 900.0
"""The time between two looks at one container."""
STARTUP_S = 120.0
"""Many programs write their configuration at each start, so changes in this time do not count."""
_PATH_LENGTH_MAX = 100


@dataclass(slots=True)
class _Watch:
    """The next look covers the time from ``since``. ``changed``: the result of the last look that found anything."""

    started_at_s: float
    since: float
    reported: str
    changed: Sequence[str] = ()
    has_failed: bool = False


class OutsideWrites:
    """Watches one deployment's containers on this node. It sets no alarm, because routine evaluations suffice."""

    def __init__(self, id: DeploymentId, here: MemberNode) -> None:
        self._id = id
        self._node = here
        self._watches: dict[str, _Watch] = {}

    def advance(self, state: State, published: Collection[DataFinding]) -> set[DataFinding]:
        """Begin the looks that are due, and return the findings. An earlier agent may have ``published`` some."""
        own = {each for each in published if each.code == ProblemCode.WRITES_OUTSIDE_MOUNTS}
        if self._node.engines.away_since(RuntimeName.DOCKER) is not None:
            return own
        reported = {id: directory for id, _, directory in (each.name.partition(":") for each in own)}
        before, self._watches, findings = self._watches, {}, set[DataFinding]()
        for container in self._node.engines.containers(self._id):
            slot = container.labels.slot
            service = None if is_one_off(slot) else state.service(slot)
            if service is None or service.replicate is None or "/" in (ignored := _ignored(service)):
                continue
            watch = before.get(container.id) or _Watch(-math.inf, math.inf, reported.get(container.id, ""))
            self._watches[container.id] = watch
            if watch.reported and not any(is_within(watch.reported, path) for path in ignored):
                findings.add(self._finding(container, watch.reported, ignored))
            elif container.state is ContainerState.RUNNING:
                self._look_if_due(state, container, watch, ignored)
        return findings

    def _look_if_due(self, state: State, container: Container, watch: _Watch, ignored: tuple[str, ...]) -> None:
        now = self._node.clock.now
        if watch.started_at_s != container.started_at_s:
            watch.started_at_s, watch.since = container.started_at_s, now + STARTUP_S
        if now >= watch.since + INTERVAL_S:
            request = FindOutsideWrites(RuntimeName.DOCKER, container.id, now - watch.since, ignored)
            watch.since = math.inf
            failed = partial(self._failed, watch, state.name, container.labels.slot)
            self._node.questions.ask(request, partial(self._looked, watch), failed)

    def _looked(self, watch: _Watch, directories: Sequence[str]) -> None:
        watch.since = self._node.clock.now
        if changed := list(map(_printable, directories)):
            watch.reported, watch.changed = _changed_again(watch.changed, changed), changed

    def _failed(self, watch: _Watch, application: str, slot: Slot, error: str) -> None:
        if not watch.has_failed:
            message = f"cannot check for writes outside the container's mounts: {error}"
            self._node.events.tell("container", message, deployment=application, slot=slot)
        watch.since, watch.has_failed = self._node.clock.now, True

    def _finding(self, container: Container, directory: str, ignored: Sequence[str]) -> DataFinding:
        cause = f"it keeps changing files in {directory}, which no copy or backup has"
        fix = (
            "if they matter, save them with 'gary cp', and then keep them in a volume; otherwise set "
            f"'{IGNORE_WRITES}: {','.join((*ignored, directory))}' in the service's deploy.labels"
        )
        code, name = ProblemCode.WRITES_OUTSIDE_MOUNTS, f"{container.id}:{directory}"
        return DataFinding(self._node.node, container.labels.slot, code, name, cause, fix)


def _ignored(service: Service) -> tuple[str, ...]:
    paths = dict(service.service_labels).get(IGNORE_WRITES, "").split(",")
    return tuple(normpath(path.strip()) for path in paths if path.strip())


def _changed_again(before: Sequence[str], now: Sequence[str]) -> str:
    """Return the deepest directory with changes in both looks. A common top level, such as /var, is not enough."""
    common = {commonpath((one, other)) for one in before for other in now}
    again = (path for path in sorted(common) if path.count("/") > 1 or (path in before and path in now))
    return max(again, key=len, default="")


def _printable(directory: str) -> str:
    """Return the directory, or its nearest parent that fits in a message and in the label. The container names it."""
    while len(directory) > _PATH_LENGTH_MAX or not all(each.isalnum() or each in "/._-@+" for each in directory):
        directory = directory.rpartition("/")[0]
    return directory or "/"
