"""Which mounts of a service hold data: what is written there, and would be missed on another host."""

from __future__ import annotations

import re
from typing import Final

from gary.spec.model import Mode, Mount, MountType, Partition, Service, Spec

# What every host has of its own: its settings, devices and state, and the sockets of its services.
_OF_THE_HOST: Final = re.compile(
    r"/(?:etc|proc|sys|dev|run|var/run|var/log|tmp|usr|lib|boot)(?:/|$)|.*\.sock(?:et)?$|/$"
)

_NO_DIRECTORY: Final = re.compile(r"/(?:proc|sys|dev)(?:/|$)|.*\.sock(?:et)?$")

FILE: Final = "file:"
TREE: Final = "tree:"
"""An imprint is one of these two and a hash, or one of the next two."""
EMPTY: Final = "empty"
"""A directory without files."""
UNKNOWN: Final = "unknown"
"""Something that is too large, or cannot be read."""


def host_sources(service: Service) -> set[str]:
    """The paths of its host that it mounts, and that no deploy uploads."""
    return {one.source for one in service.mounts if one.type is MountType.BIND and not one.beside}


def belongs_to_system(mount: Mount) -> bool:
    """Whether an empty directory in its place would be wrong: it is a socket, a device, or a system path to read."""
    return bool((_OF_THE_HOST if mount.read_only else _NO_DIRECTORY).match(mount.source))


def sources(service: Service, *, read_only: bool = False) -> tuple[str, ...]:
    """The volumes and directories that hold data of one host and are mounted to be written, or else only to be read;
    sorted.
    """
    found = {source_of(one) for one in service.mounts if one.read_only is read_only and _is_data(one)}
    return tuple(sorted(found.difference(service.same_everywhere)))


def has_home(service: Service) -> bool:
    """Whether each slot of the service belongs to the host where its data are.

    Where it runs on every host, each slot is bound to its own anyway. What may start anew without them has but a cache.
    """
    return service.mode is Mode.REPLICATED and service.partition is Partition.HOLD and sources(service) != ()


def is_choosy(service: Service) -> bool:
    """Whether it mounts what has to be on its host already: an external volume, a driver's, or files of the user's."""
    return any(
        mount.is_external or mount.driver or mount.options or (mount.type is MountType.BIND and _is_data(mount))
        for mount in service.mounts
        if not is_seeded(service, mount)
    )


def is_on_network(mount: Mount) -> bool:
    """Whether it is a volume that the engine mounts from a file server, and so is the same on every host."""
    return not mount.driver and dict(mount.options).get("type") in ("nfs", "nfs4", "cifs", "smb3")


def source_of(mount: Mount) -> str:
    """Its directory, or its volume's name: in the engine, if it has one of its own there, else in the application."""
    return mount.external_name or mount.source


def is_seeded(service: Service, mount: Mount) -> bool:
    """Whether the service writes there, and begins with what lay beside the Compose file."""
    return (
        bool(mount.beside) and not mount.read_only and _is_data(mount) and mount.source not in service.same_everywhere
    )


def tail_of(mount: Mount) -> str:
    """How the source of what lies beside the Compose file ends, in whichever checkout: ``/data``."""
    return "".join(f"/{name}" for name in mount.beside.split("/") if name not in (".", ".."))


def lies_in(path: str, other: str) -> bool:
    """Whether ``path`` is ``other``, or below it."""
    return path == other or path.startswith(other.rstrip("/") + "/")


def _is_data(mount: Mount) -> bool:
    if mount.read_only and mount.payload is not None:
        return False
    if mount.beside:
        return not mount.source.endswith((".sock", ".socket"))
    if mount.type is MountType.BIND:
        return _OF_THE_HOST.match(mount.source) is None
    return mount.type is MountType.VOLUME and source_of(mount) != ""


def sharing(spec: Spec) -> dict[str, frozenset[str]]:
    """For each service those that have to run on the same host, itself included: they use what one of them writes,
    or its network.

    Only services that share something are in it, be it among their own replicas.
    """
    writers: dict[str, set[str]] = {}
    users: dict[str, set[str]] = {}
    for service in spec.services:
        if service.mode is not Mode.REPLICATED:
            continue
        written = sources(service) if has_home(service) else ()
        for source in written:
            writers.setdefault(source, set()).add(service.name)
        for source in (*written, *sources(service, read_only=True)):
            users.setdefault(source, set()).add(service.name)
    among_replicas = {service.name for service in spec.services if service.share_data}
    beside = {mount.source for service in spec.services for mount in service.mounts if mount.beside} & users.keys()
    for outer in sorted(beside & writers.keys()):
        users[outer].update(*(users[inner] for inner in beside if lies_in(inner, outer)))
    groups = [users[source] for source in sorted(writers) if len(users[source]) > 1 or users[source] & among_replicas]
    replicated = {service.name for service in spec.services if service.mode is Mode.REPLICATED}
    groups += [pair for service in spec.services if (pair := {service.name, service.network_of}) <= replicated]
    found: dict[str, frozenset[str]] = {}
    for group in groups:
        together = group.union(*(found.get(name, frozenset()) for name in group))
        found |= dict.fromkeys(together, frozenset(together))
    return found
