"""Simulate the requests that look at the volumes and paths of a host, whoever has written them.

Data counts as written when its last run began. A path without runs, and a volume that only ``Projects`` lists, is
older than the cluster.
"""

from __future__ import annotations

from dataclasses import replace

from gary.core.io.project_requests import DataUsage, InspectData, InspectedData, SurveyEngine
from gary.core.volumes.path_search import salted_hash, trail
from gary.runtime.other_containers import EngineSurvey, OtherVolume
from gary.spec.host_data import EMPTY
from gary.volumes.base import DataKind, DataMount
from gary.volumes.replication.snapshots import Store
from simulations.content.data_copies import SIZE_BYTES, Steps
from simulations.content.host_data import Contents, Tree
from simulations.content.images import ContentFailed
from simulations.content.projects import REQUEST_S
from simulations.host import Host


def survey_engine(host: Host, request: SurveyEngine) -> Steps[EngineSurvey]:
    yield REQUEST_S
    return EngineSurvey(tuple(host.projects.containers), _volumes(host), tuple(host.projects.attachments))


def inspect_data(host: Host, request: InspectData) -> Steps[InspectedData]:
    yield REQUEST_S
    contents, salt = host.data.contents, request.paths.salt

    def usage(runs: Contents, deployment: str = "") -> DataUsage:
        at_s = max((host.wall_offset_s + run.started_s for run in runs), default=0.0)
        return replace(
            DataUsage(SIZE_BYTES, at_s, at_s, True) if request.limit_s else DataUsage(), deployment=deployment
        )

    ordinary = {
        each.name: usage(contents.get(each.name, ()), each.deployment)
        for each in (_volumes(host) if request.volumes else ())
        if not each.is_empty and salted_hash(salt, each.name) in request.volumes
    }
    for path in sorted({*contents, *host.files.own}):
        has_data = contents.get(path) or host.files.own.get(path, EMPTY) != EMPTY
        if path.startswith("/") and has_data and any(each.trail == trail(salt, path) for each in request.paths.sought):
            ordinary[path] = usage(contents.get(path, ()))
    stored = {
        store: {_mount_of(store, key): usage(runs) for key, runs in (host.data.live(store) or Tree()).contents.items()}
        for store in request.stores
    }
    return InspectedData(ordinary, stored)


def _volumes(host: Host) -> tuple[OtherVolume, ...]:
    """Return the named volumes. ``Projects`` has the labels of those that Compose has created."""
    if host.engine.is_down or host.engine_hangs:
        raise ContentFailed("the engine is down")
    found = {each.name: each for each in host.projects.volumes}
    for name, runs in host.data.contents.items():
        if "/" not in name:
            volume = found.get(name, OtherVolume(name, deployment=host.data.owners.get(name, "")))
            found[name] = replace(volume, is_empty=not runs)
    return tuple(found.values())


def _mount_of(store: Store, key: str) -> DataMount:
    if key.startswith(f"{store.deployment}:"):
        _, slot, target = key.split(":", 2)
        return DataMount(DataKind.ANONYMOUS, target, slot)
    return DataMount(DataKind.PATH if key.startswith("/") else DataKind.VOLUME, key, store.name)
