"""Answer ``InspectDirectories`` for a simulated host."""

from __future__ import annotations

from dataclasses import replace

from gary.core.io.directory_requests import Contents, Directory, InspectDirectories
from gary.runtime.base import ContainerState
from gary.spec.host_data import EMPTY, is_within
from gary.volumes.base import DataKind, DataMount
from simulations.content.host_data import key_of, written_keys
from simulations.host import Host

TMPFS = "/mnt/tmpfs"
"""As on a real host, the result omits the directories in memory, unless they are missing."""


def inspect_directories(host: Host, request: InspectDirectories, now: float) -> dict[DataMount, Directory]:
    anonymous = (mount for slot in request.anonymous for mount in _anonymous_mounts(host, request, slot, now))
    keys = {mount: key_of(request.deployment, mount) for mount in (*request.mounts, *anonymous)}
    trees = filter(None, map(host.data.live, request.stores))
    replicated = [root for tree in trees for root in (*tree.contents, *tree.imprints)]
    found = {
        mount: replace(_directory(host, key), is_replicated=any(is_within(key, root) for root in replicated))
        for mount, key in keys.items()
        if not (is_within(key, TMPFS) and key in host.files.own)
    }
    return {mount: each for mount, each in found.items() if not each.is_replicated or mount.kind is DataKind.PATH}


def _anonymous_mounts(host: Host, request: InspectDirectories, slot: str, now: float) -> list[DataMount]:
    prefix = f"{request.deployment}:{slot}:"
    keys = [*host.data.contents, *(prefix + target for target in request.anonymous[slot])]
    for each in host.engine.present(now):
        if (each.labels.deployment, each.labels.slot, each.state) == (request.deployment, slot, ContainerState.RUNNING):
            keys = written_keys(host.data.requests[each.id])
    return [DataMount(DataKind.ANONYMOUS, key.removeprefix(prefix), slot) for key in keys if key.startswith(prefix)]


def _directory(host: Host, key: str) -> Directory:
    data = host.data
    disk = key if key in data.disks else "/"
    if key not in data.contents and key not in host.files.own:
        return Directory(Contents.MISSING, key, disk)
    has_files = data.contents.get(key) or host.files.own.get(key, EMPTY) != EMPTY
    return Directory(Contents.FILLED if has_files else Contents.EMPTY, key, disk, f"{disk}:{data.replaced[key]}")
