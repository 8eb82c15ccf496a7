"""Volumes in the words of the Docker engine's HTTP API: which of them a container gets, and whose those are that exist.

Pure functions, as in ``docker_api``. Every volume is made before the container that gets it, and is mounted by name:
so it carries labels on Podman too, which drops those of a container's mounts, and ``docker rm -v`` does not take it for
one that nobody will miss. Gary 0.1 removes its containers like that.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from posixpath import normpath
from typing import Any, Final

from gary.runtime.base import ContainerState, Labels, StartRequest, Volume, VolumeLabels, volume_name
from gary.runtime.docker_api import (
    LABEL_DEPLOYMENT,
    LABEL_NODE,
    LABEL_SLOT,
    anonymous_mounts,
    is_anonymous,
    labels_of,
    summary_of,
)
from gary.runtime.errors import StartRefused, VolumeMissing
from gary.spec import Mount, MountType

LABEL_APPLICATION: Final = "gary.application"
LABEL_TARGET: Final = "gary.target"
_NAMED_BY_0_1: Final = re.compile(r"([a-z0-9][a-z0-9-]*)_[a-zA-Z0-9]")

Entry = Mapping[str, Any]
"""What the engine says of one volume or container."""


def slot_filters(labels: Labels) -> dict[str, list[str]]:
    """What finds the containers of the same slot on the same node."""
    return {
        "label": [
            f"{LABEL_DEPLOYMENT}={labels.deployment}",
            f"{LABEL_SLOT}={labels.slot}",
            f"{LABEL_NODE}={labels.node}",
        ]
    }


def mounts_with(mounts: Sequence[Mount], image: Entry) -> tuple[Mount, ...]:
    """The mounts of a service and, as anonymous volumes, what its image declares where the service mounts nothing."""
    taken = {normpath(mount.target) for mount in mounts}
    declared = {normpath(target) for target in (image.get("Config") or {}).get("Volumes") or () if target[:1] == "/"}
    return (*mounts, *(Mount(MountType.VOLUME, "", target) for target in sorted(declared - taken)))


@dataclass(frozen=True, slots=True)
class Provision:
    """``mounts``: of one container, each volume by its name. ``missing``: the volumes among them that have to be made
    first, each as ``volumes/create`` takes it.
    """

    mounts: tuple[Mount, ...]
    missing: tuple[dict[str, Any], ...]


def provide(
    request: StartRequest,
    mounts: Iterable[Mount],
    volumes: Sequence[Entry],
    containers: Sequence[Entry],
    left: Mapping[str, str],
    new_name: Callable[[], str],
) -> Provision:
    """Which volumes the container gets. ``volumes``: all of the engine; ``containers``: those of the same slot here;
    ``left``: the anonymous volumes that the slot's last container left, by where they were mounted.

    Raises ``VolumeMissing`` for an external one, and ``StartRefused`` for one that was made otherwise.
    """
    present = {str(volume["Name"]) for volume in volumes}
    kept = _kept(request.labels, volumes, containers, left)
    provided, missing = [], []
    for mount in mounts:
        if mount.type is not MountType.VOLUME:
            provided.append(mount)
            continue
        name = volume_name(request.application, mount) or kept.get(normpath(mount.target)) or new_name()
        has_driver = bool(mount.driver or mount.options)
        if name not in present:
            if mount.is_external:
                raise VolumeMissing(name)
            driver = {"Driver": mount.driver or "local", "DriverOpts": dict(mount.options)} if has_driver else {}
            missing.append({"Name": name, "Labels": _labels(request, mount), **driver})
            present.add(name)
        elif has_driver and any(one["Name"] == name and not _is_made_as(one, mount) for one in volumes):
            raise StartRefused(
                f"the volume {name} is there with another driver or options; write those in the file, "
                "or give it a new name there to start with an empty volume"
            )
        provided.append(replace(mount, external_name=name))
    return Provision(tuple(provided), tuple(missing))


def _is_made_as(volume: Entry, mount: Mount) -> bool:
    if mount.driver:  # The engine does not know the options of a plug-in's volume that another host has made.
        return volume.get("Driver") != "local"
    return set(mount.options) <= set((volume.get("Options") or {}).items())


def _labels(request: StartRequest, mount: Mount) -> dict[str, str]:
    return {
        **dict(mount.labels),
        LABEL_DEPLOYMENT: request.labels.deployment,
        LABEL_SLOT: request.labels.slot,
        LABEL_NODE: request.labels.node,
        LABEL_APPLICATION: request.application,
        LABEL_TARGET: normpath(mount.target),
    }


def _kept(
    labels: Labels, volumes: Sequence[Entry], containers: Sequence[Entry], left: Mapping[str, str]
) -> dict[str, str]:
    """The anonymous volumes that there are for a slot, by where they are mounted.

    They are those of the container that runs, else of the last one that did, else the latest with the slot's labels.
    Those of a container that was only created come last: Gary 0.1 gives it new ones, though it is to replace another.
    Who renames a container has taken it over with its volumes. The successor gets new ones, or both would write there.
    """
    read = [(summary_of(entry), anonymous_mounts(entry)) for entry in containers]
    taken = {name for summary, mounted in read if summary is None for name in mounted.values()}
    free = {str(volume["Name"]) for volume in volumes} - taken
    labelled = [
        {_target_of(volume): str(volume["Name"])}
        for volume in sorted(volumes, key=lambda volume: str(volume.get("CreatedAt")))
        if _labels_of(volume) == labels.of_volumes and is_anonymous(str(volume["Name"]))
    ]
    ours = {
        state: [mounted for summary, mounted in read if summary is not None and summary.state is state]
        for state in ContainerState
    }
    found: dict[str, str] = {}
    for mounted in (
        *ours[ContainerState.CREATED],
        *labelled,
        left,
        *ours[ContainerState.EXITED],
        *ours[ContainerState.RUNNING],
    ):
        found |= {target: name for target, name in mounted.items() if name in free}
    return found


def _labels_of(volume: Entry) -> VolumeLabels | None:
    found = volume.get("Labels") or {}
    values = [found.get(name) for name in (LABEL_DEPLOYMENT, LABEL_SLOT, LABEL_NODE)]
    words = [value for value in values if isinstance(value, str) and value]
    return VolumeLabels(*words) if len(words) == len(values) else None


def _target_of(volume: Entry) -> str:
    return str((volume.get("Labels") or {}).get(LABEL_TARGET) or "")


def seen(volumes: Iterable[Entry], containers: Iterable[Entry], sizes: Mapping[str, int]) -> tuple[Volume, ...]:
    """The engine's volumes, sorted by name. ``containers``: all of the engine.

    Gary 0.1 gave no labels: its volumes are known by their names, or by the containers of Gary's that have them.
    """
    users: dict[str, list[tuple[VolumeLabels | None, str]]] = {}
    for entry in containers:
        labels = labels_of(entry["Labels"], entry["Names"])
        whose = None if labels is None else labels.of_volumes
        for mount in entry.get("Mounts") or ():
            if mount.get("Type") == "volume":
                users.setdefault(str(mount.get("Name")), []).append((whose, str(mount.get("Destination"))))
    read = (_seen(volume, users.get(str(volume["Name"]), []), sizes) for volume in volumes)
    return tuple(sorted(read, key=lambda volume: volume.name))


def _seen(volume: Entry, users: Sequence[tuple[VolumeLabels | None, str]], sizes: Mapping[str, int]) -> Volume:
    name, told = str(volume["Name"]), volume.get("Labels") or {}
    labels, target, application = _labels_of(volume), _target_of(volume), str(told.get(LABEL_APPLICATION) or "")
    if labels is None:
        labels, target = next((user for user in users if user[0] is not None), (None, ""))
        named = None if told or is_anonymous(name) else _NAMED_BY_0_1.match(name)
        application = named[1] if named else ""
    return Volume(name, labels, application, target, is_anonymous(name), bool(users), sizes.get(name))


def sizes_of(usage: Entry) -> dict[str, int]:
    """What ``system/df`` says of the volumes; the engine knows nothing of those that are not plain local ones."""
    used = {str(volume["Name"]): (volume.get("UsageData") or {}).get("Size") for volume in usage.get("Volumes") or ()}
    return {name: size for name, size in used.items() if isinstance(size, int) and size >= 0}
