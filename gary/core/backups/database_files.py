"""Decide which entries of a volume or directory belong to a database whose dump replaces them. No IO."""

from __future__ import annotations

import posixpath
from collections.abc import Iterable, Iterator, Mapping

from gary.core.deployments.volumes.mount_places import place_of
from gary.model.identity import Slot
from gary.spec import MountType, Service
from gary.spec.host_data import is_within
from gary.volumes.base import DataKind, DataMount


def mount_targets(service: Service, slot: Slot, data: Iterable[DataMount]) -> tuple[str, ...]:
    """Return the paths of all mounts in the slot's container. ``data`` has the volumes that its image declares."""
    anonymous = (mount.name for mount in data if mount.kind is DataKind.ANONYMOUS and mount.slot == slot)
    return tuple(sorted({*(mount.target for mount in service.mounts), *anonymous}))


def roots_in(application: str, service: Service, slot: Slot, data: DataMount) -> dict[str, str]:
    """Return the targets at which the slot mounts ``data``, each with the relative directory of it that is mounted."""
    if data.kind is DataKind.ANONYMOUS:
        return {data.name: ""} if data.slot == slot else {}
    places = ((each, *place_of(application, each)) for each in service.mounts if each.type is not MountType.TMPFS)
    return {
        mount.target: posixpath.normpath(f"/./{name.removeprefix(data.name)}/{mount.subpath}").lstrip("/")
        for mount, kind, name in places
        if kind is data.kind and name and is_within(name, data.name)
    }


def relative_prefixes(prefixes: Iterable[str], targets: Mapping[str, str], roots: Mapping[str, str]) -> Iterator[str]:
    """Translate path prefixes in a container into prefixes in the data with the ``roots`` of ``roots_in``.

    ``targets`` has the real path of each mount of the container. A path belongs to the innermost mount around it.
    """
    for prefix in prefixes:
        around = {target: f"{real}/" for target, real in targets.items() if prefix.startswith(f"{real}/")}
        innermost = max(around.values(), key=len, default="")
        for target in (each for each in roots if around.get(each) == innermost):
            yield posixpath.join(roots[target], prefix.removeprefix(innermost))
