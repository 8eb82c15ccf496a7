"""Chooses the Docker volumes for a container, and determines the owners of existing volumes. No IO.

Every volume is created before its container and mounted by name. That way it has labels on Podman too, which drops the
labels of a container's mounts. It also survives ``docker rm -v``.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from posixpath import normpath
from typing import Any, Final

from gary.runtime.base import (
    LABEL_CONFINED,
    ContainerState,
    Labels,
    StartRequest,
    Volume,
    VolumeLabels,
    is_helper_volume,
    taken_volume_reason,
    volume_name,
    with_confined_label,
)
from gary.runtime.docker.container_config import (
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
from gary.transfer.images.image_identity import volumes_in

LABEL_APPLICATION: Final = "gary.application"
LABEL_TARGET: Final = "gary.target"
ADOPTION_PREFIX: Final = "gary.adopted."
"""A volume's labels cannot change. So an empty volume with this prefix has those of one that Compose has created."""
_OWNER_OPTION: Final = re.compile(r"o=uid=\d+,gid=\d+|[UG]ID=\d+")
"""The options that Podman reports for a volume with a given owner. Such a volume is a plain directory."""
_NAMED_AFTER_APPLICATION: Final = re.compile(r"([a-z0-9][a-z0-9-]*)_[a-zA-Z0-9]")

Entry = Mapping[str, Any]
"""The engine's JSON description of one volume or container."""


def slot_filters(labels: Labels | VolumeLabels) -> dict[str, list[str]]:
    """Return the Docker label filters that match the containers of the same replica on the same node."""
    return {
        "label": [
            f"{LABEL_DEPLOYMENT}={labels.deployment}",
            f"{LABEL_SLOT}={labels.slot}",
            f"{LABEL_NODE}={labels.node}",
        ]
    }


def with_image_volumes(mounts: Sequence[Mount], image: Entry) -> tuple[Mount, ...]:
    """Return a service's mounts, plus an anonymous volume for each ``VOLUME`` of the image that they do not cover."""
    taken = {normpath(mount.target) for mount in mounts}
    return (*mounts, *(Mount(MountType.VOLUME, "", target) for target in volumes_in(image) if target not in taken))


def data_mounts(request: StartRequest, planned: Iterable[Mount]) -> list[Mount]:
    """Return those of a container's ``planned`` mounts that have the service's own data, or an anonymous volume."""
    return [mount for mount in planned if mount.target in request.data_targets or is_anonymous(mount.external_name)]


def _with_adoptions(volumes: Iterable[Entry]) -> list[Entry]:
    """Return ``volumes`` as if each adopted one had been created, with Gary's labels, when it was adopted."""
    by_name = {str(volume["Name"]): volume for volume in volumes}
    return [
        {**by_name.get(ADOPTION_PREFIX + name, volume), "Name": name}
        for name, volume in by_name.items()
        if not name.startswith(ADOPTION_PREFIX)
    ]


@dataclass(frozen=True, slots=True)
class VolumePlan:
    """The volume plan for one container.

    ``mounts`` are its mounts, with the name of each volume filled in. ``missing`` has a ``volumes/create`` request body
    for each volume that must be created first.
    """

    mounts: tuple[Mount, ...]
    missing: tuple[dict[str, Any], ...]


def plan_volumes(
    request: StartRequest,
    mounts: Iterable[Mount],
    volumes: Sequence[Entry],
    containers: Sequence[Entry],
    left: Mapping[str, str],
    new_name: Callable[[], str],
) -> VolumePlan:
    """Choose a volume for each of the container's volume mounts, and list the volumes that must be created.

    ``volumes`` are all volumes of the engine, and ``containers`` are the local containers of the same slot (replica).
    ``left`` has the anonymous volumes of the slot's previous container, by mount path.

    Raises ``VolumeMissing`` for a missing external volume, and ``StartRefused`` if a volume exists with another driver
    or other options.
    """
    present = {str(volume["Name"]) for volume in volumes}
    kept = reusable_volumes(request.labels.of_volumes, volumes, containers, left)
    confined = (volume for volume in volumes if LABEL_CONFINED in (volume.get("Labels") or {}))
    taken = {each["Name"] for each in confined if each["Labels"].get(LABEL_DEPLOYMENT) != request.labels.deployment}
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
            labelled = with_confined_label(request.application, request.service, mount)
            labels = volume_labels(request.labels.of_volumes, request.application, labelled)
            missing.append({"Name": name, "Labels": {} if is_helper_volume(name) else labels, **driver})
            present.add(name)
        elif name in taken and not mount.is_external:
            raise StartRefused(taken_volume_reason(name))
        elif has_driver and any(entry["Name"] == name and not _has_same_driver(entry, mount) for entry in volumes):
            raise StartRefused(
                f"the volume {name} already exists with another driver or other options; match them in the Compose "
                "file, or rename the volume in that file to start with an empty one"
            )
        provided.append(replace(mount, external_name=name))
    return VolumePlan(tuple(provided), tuple(missing))


def _has_same_driver(volume: Entry, mount: Mount) -> bool:
    if mount.driver:  # The engine does not know the options of a plugin volume that was created on another host.
        return volume.get("Driver") != "local"
    return set(mount.options) <= set((volume.get("Options") or {}).items())


def volume_labels(owner: VolumeLabels, application: str, mount: Mount) -> dict[str, str]:
    """Return the labels of a new volume for ``mount``."""
    return {
        **dict(mount.labels),
        LABEL_DEPLOYMENT: owner.deployment,
        LABEL_SLOT: owner.slot,
        LABEL_NODE: owner.node,
        LABEL_APPLICATION: application,
        LABEL_TARGET: normpath(mount.target),
    }


def reusable_volumes(
    owner: VolumeLabels, volumes: Sequence[Entry], containers: Sequence[Entry], left: Mapping[str, str]
) -> dict[str, str]:
    """Return the existing anonymous volumes that a replica's new container should reuse, by mount path.

    In order of preference, they come from the running container, from the last container that ran, or from the newest
    volumes with the replica's labels. A container that never ran comes last, because it may have
    new, empty volumes. The volumes of a container that the user renamed are not reused, or two containers would
    write to them.
    """
    read = [(summary_of(entry), anonymous_mounts(entry)) for entry in containers]
    taken = {name for summary, mounted in read if summary is None for name in mounted.values()}
    free = {str(volume["Name"]) for volume in volumes} - taken
    labelled = [
        {_target_of(volume): str(volume["Name"])}
        for volume in sorted(_with_adoptions(volumes), key=lambda volume: str(volume.get("CreatedAt")))
        if owner_of(volume) == owner and is_anonymous(str(volume["Name"]))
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


def owner_of(entry: Entry) -> VolumeLabels | None:
    """Return the replica that the labels of a volume or container name, if any."""
    found = entry.get("Labels") or {}
    values = [found.get(name) for name in (LABEL_DEPLOYMENT, LABEL_SLOT, LABEL_NODE)]
    valid = [value for value in values if isinstance(value, str) and value]
    return VolumeLabels(*valid) if len(valid) == len(values) else None


def plain_path(volume: Entry) -> str:
    """Return the volume's directory, or an empty string if it has a driver or driver options."""
    options = (f"{name}={value}" for name, value in (volume.get("Options") or {}).items())
    is_plain = volume.get("Driver") == "local" and all(map(_OWNER_OPTION.fullmatch, options))
    return str(volume["Mountpoint"]) if is_plain else ""


def _target_of(volume: Entry) -> str:
    return str((volume.get("Labels") or {}).get(LABEL_TARGET) or "")


def parse_volumes(
    volumes: Iterable[Entry], containers: Iterable[Entry], sizes: Mapping[str, int]
) -> tuple[Volume, ...]:
    """Parse the engine's volumes with their owners, sorted by name. ``containers`` are all containers of the engine.

    Volumes without labels are recognized by their names, or by the Gary containers that mount them.
    """
    users: dict[str, list[tuple[VolumeLabels | None, str]]] = {}
    for entry in containers:
        labels = labels_of(entry["Labels"], entry["Names"])
        owner = None if labels is None else labels.of_volumes
        for mount in entry.get("Mounts") or ():
            if mount.get("Type") == "volume":
                users.setdefault(str(mount.get("Name")), []).append((owner, str(mount.get("Destination"))))
    read = (_parse_volume(volume, users.get(str(volume["Name"]), []), sizes) for volume in _with_adoptions(volumes))
    return tuple(
        sorted((volume for volume in read if not is_helper_volume(volume.name)), key=lambda volume: volume.name)
    )


def _parse_volume(volume: Entry, users: Sequence[tuple[VolumeLabels | None, str]], sizes: Mapping[str, int]) -> Volume:
    name, raw_labels = str(volume["Name"]), volume.get("Labels") or {}
    labels, target, application = owner_of(volume), _target_of(volume), str(raw_labels.get(LABEL_APPLICATION) or "")
    if labels is None:
        labels, target = next((user for user in users if user[0] is not None), (None, ""))
        named = None if raw_labels or is_anonymous(name) else _NAMED_AFTER_APPLICATION.match(name)
        application = named[1] if named else ""
    return Volume(name, labels, application, target, is_anonymous(name), bool(users), sizes.get(name))


def sizes_of(usage: Entry) -> dict[str, int]:
    """Return the volume sizes in a ``system/df`` response, by name. The engine measures only plain local volumes."""
    used = {str(volume["Name"]): (volume.get("UsageData") or {}).get("Size") for volume in usage.get("Volumes") or ()}
    return {name: size for name, size in used.items() if isinstance(size, int) and size >= 0}
