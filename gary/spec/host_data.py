"""Decide which mounts of a service hold host-local data, and which services share that data."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterable, Iterator
from dataclasses import replace
from typing import Final

from gary.spec.derived import derived
from gary.spec.files import shown_path
from gary.spec.model import Mode, Mount, MountType, Partition, Service, Spec
from gary.spec.path_index import PathIndex

# What each host has for itself: its devices, state, logs and sockets, and its own programs and settings.
_SYSTEM_PATH: Final = re.compile(
    r"/|.*\.sock(et)?|/(proc|sys|dev|run|var/run|var/log|tmp|boot)(/.*)?|/etc|/usr|(/usr)?/lib(/(modules|firmware)(/.*)?)?"
    r"|/etc/(localtime|timezone|hostname|hosts|resolv\.conf|machine-id|os-release|passwd|group|shadow)"
    r"|(/etc/(ssl/certs|docker|systemd|ssh)|/usr(/local)?/s?bin|/usr/share/(zoneinfo|fonts|ca-certificates))(/.*)?"
)
_SYSTEM_DIRECTORIES: Final = ("/etc/", "/usr/", "/lib/")

_DEVICE_OR_SOCKET: Final = re.compile(r"/(?:proc|sys|dev)(?:/|$)|.*\.sock(?:et)?$")

APPLICATIONS_DIRECTORY: Final = "/var/lib/gary-apps"
"""Each application may mount the entries of its own directory in this one, whatever a host declines."""

FILE: Final = "file:"
TREE: Final = "tree:"
"""A content hash is one of these two prefixes followed by a hash, or else ``EMPTY`` or ``UNKNOWN``."""
EMPTY: Final = "empty"
"""The content hash of a directory without files."""
UNKNOWN: Final = "unknown"
"""The content hash of a path that is too large to hash or cannot be read."""


@derived
def host_sources(service: Service) -> frozenset[str]:
    """Return the host paths that the service bind-mounts, except relative bind mounts, which a deploy uploads."""
    return frozenset(mount.source for mount in service.mounts if mount.type is MountType.BIND and not mount.beside)


def application_directory(application: str) -> str:
    return f"{APPLICATIONS_DIRECTORY}/{application}"


def is_application_path(path: str) -> bool:
    """Whether ``path`` is an entry of some application's directory. A container could replace a deeper one."""
    return posixpath.normpath(path) == path and posixpath.dirname(posixpath.dirname(path)) == APPLICATIONS_DIRECTORY


def belongs_to_system(mount: Mount) -> bool:
    """Whether the source must not be created as an empty directory: a socket, device or read-only system path."""
    if mount.read_only:
        return mount.source.startswith(_SYSTEM_DIRECTORIES) or bool(_SYSTEM_PATH.fullmatch(mount.source))
    return bool(_DEVICE_OR_SOCKET.match(mount.source))


def sources(service: Service, *, read_only: bool = False) -> tuple[str, ...]:
    """Return the sorted volumes and directories with host-local data that the service mounts writable.

    With ``read_only``, return those that it mounts read-only instead.
    """
    return _sources(service)[read_only]


@derived
def _sources(service: Service) -> list[tuple[str, ...]]:
    kinds = (_local_data(service, read_only=read_only) for read_only in (False, True))
    return [tuple(sorted({source_of(m) for m in mounts if m.target not in service.exclude_data})) for mounts in kinds]


def written_data(service: Service) -> list[Mount]:
    """Return the mounts of the service's ``sources``."""
    return [mount for mount in _local_data(service, read_only=False) if mount.target not in service.exclude_data]


def _local_data(service: Service, *, read_only: bool) -> list[Mount]:
    """Return the mounts with host-local data, also excluded ones. An included mount always counts as writable."""
    return [
        mount
        for mount in service.mounts
        if (not read_only if mount.target in service.include_data else mount.read_only is read_only and _is_data(mount))
        and source_of(mount) not in service.same_everywhere
    ]


def host_path_of(mount: Mount) -> str:
    """Return the host path behind a bind mount or a volume with ``o: bind``, or else an empty string."""
    if mount.type is MountType.BIND:
        return mount.source
    options = dict(mount.options)
    is_bind = mount.driver in ("", "local") and not {"bind", "rbind"}.isdisjoint(options.get("o", "").split(","))
    return options.get("device", "").rstrip("/") if is_bind and options.get("device", "").startswith("/") else ""


def is_system_path(mount: Mount) -> bool:
    """Whether a bind mount is of a path that each host has for itself, unless ``include_data`` says otherwise."""
    return mount.type is MountType.BIND and not _is_data(replace(mount, payload=None))


def is_among_system_files(mount: Mount) -> bool:
    """Whether a bind mount is data, although it is under ``/etc``, ``/usr`` or ``/lib``."""
    is_there = mount.type is MountType.BIND and not mount.beside and mount.source.startswith(_SYSTEM_DIRECTORIES)
    return is_there and _is_data(mount)


def has_home(service: Service) -> bool:
    """Whether each replica of the service is tied to the host that stores its data (its home node).

    A global service is excluded, because each replica is tied to its host anyway. So is a service with
    ``partition: heal``, whose data is treated as a cache, unless that data is replicated.
    """
    is_held = service.partition is Partition.HOLD and sources(service) != ()
    return service.mode is Mode.REPLICATED and (is_held or service.replicate is not None)


def is_anonymous(mount: Mount) -> bool:
    """Whether the mount is a writable volume without a name."""
    return mount.type is MountType.VOLUME and not mount.read_only and not source_of(mount)


def is_choosy(service: Service) -> bool:
    """Whether the service mounts something that must already exist on its host.

    This is an external volume, a volume with a driver or driver options, or a bind mount of user data that is not
    uploaded. A device counts too, and so does a port on one of the host's addresses.
    """
    addresses = {port.host_ip for port in service.ports if not port.host_ip.startswith("127.")}
    return bool(service.devices or addresses - {"", "0.0.0.0", "::", "::1"}) or any(
        mount.is_external or mount.driver or mount.options or (mount.type is MountType.BIND and _is_data(mount))
        for mount in service.mounts
        if not has_initial_contents(service, mount)
    )


def is_network_volume(mount: Mount) -> bool:
    """Whether the mount is an NFS or SMB volume, which has the same contents on every host."""
    return not mount.driver and dict(mount.options).get("type") in ("nfs", "nfs4", "cifs", "smb3")


def is_in_memory(mount: Mount) -> bool:
    """Whether the mount is a ``tmpfs``, or a volume that is one."""
    is_local = mount.driver in ("", "local")
    return mount.type is MountType.TMPFS or (is_local and dict(mount.options).get("type") in ("tmpfs", "ramfs"))


def memory_volumes(service: Service) -> list[Mount]:
    """Return the service's writable mounts of named volumes in memory, which all containers of a host share."""
    return [mount for mount in service.mounts if is_in_memory(mount) and source_of(mount) and not mount.read_only]


def source_of(mount: Mount) -> str:
    """Return the mount's host path or volume name.

    A volume's explicit name in the engine wins over its Compose name.
    """
    return mount.external_name or mount.source


def has_initial_contents(service: Service, mount: Mount) -> bool:
    """Whether ``mount`` is a writable relative bind mount whose initial contents are uploaded by the deploy."""
    return (
        bool(mount.beside) and not mount.read_only and _is_data(mount) and mount.source not in service.same_everywhere
    )


def code_paths(services: Iterable[Service]) -> set[str]:
    """Return the writable relative paths (``Mount.beside``) that a service lists under ``code``."""
    return {mount.beside for service in services for mount in service.mounts if mount.target in service.code}


def relative_path_suffix(mount: Mount) -> str:
    """Return the part of a relative bind mount's path that is the same in every checkout: ``/data`` for ``../data``."""
    return "".join(f"/{name}" for name in mount.beside.split("/") if name not in (".", ".."))


def is_within(path: str, other: str) -> bool:
    """Whether ``path`` is equal to the path ``other`` or inside that directory."""
    return path == other or path.startswith(other.rstrip("/") + "/")


def _is_data(mount: Mount) -> bool:
    if mount.read_only and mount.payload is not None:
        return False
    if mount.beside:
        return not mount.source.endswith((".sock", ".socket"))
    if mount.type is MountType.BIND:
        return _SYSTEM_PATH.fullmatch(mount.source) is None
    return mount.type is MountType.VOLUME and source_of(mount) != ""


def group_name(service: Service) -> str:
    """Return the name of a replicated service's group. By default, each service has a group of its own name."""
    return service.group or service.name


def shown_source(mount: Mount) -> str:
    """Return the words for the mount's volume or path, as the user has written it."""
    if mount.beside:
        return shown_path(mount.beside)
    return mount.source if mount.type is MountType.BIND else f"the volume {source_of(mount)}"


def users_of_data(spec: Spec) -> Iterator[tuple[str, set[str]]]:
    """Yield the ``shown_source`` of each piece of data that several services or replicas use, and those services."""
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
    relative = {mount.source for service in spec.services for mount in service.mounts if mount.beside} & users.keys()
    index = PathIndex(relative)
    for outer in sorted(relative & writers.keys()):
        users[outer].update(*(users[inner] for inner in index.inside(outer)))
    mounts = {source_of(mount): mount for service in spec.services for mount in service.mounts} if writers else {}
    for source in sorted(writers):
        if len(users[source]) > 1 or users[source] & among_replicas:
            yield shown_source(mounts[source]), users[source]
    yield from ((shown_source(mount), names) for mount, names in _users_of_selected(spec) if len(names) > 1)


def _users_of_selected(spec: Spec) -> Iterator[tuple[Mount, set[str]]]:
    """Yield the services that mount all or a part of each mount in ``include_data`` and ``exclude_data``.

    Other absolute paths are shared only if they are equal.
    """
    services = [service for service in spec.services if service.mode is Mode.REPLICATED]
    if not any(service.include_data or service.exclude_data for service in services):
        return
    users: dict[str, set[str]] = {}
    for service in services:
        for mount in (*_local_data(service, read_only=False), *_local_data(service, read_only=True)):
            users.setdefault(host_path_of(mount) or source_of(mount), set()).add(service.name)
    index = PathIndex(users)
    for service in services:
        selected = {*service.include_data, *service.exclude_data}
        for mount in (each for each in _local_data(service, read_only=False) if each.target in selected):
            yield (
                mount,
                set[str]().union(*map(users.__getitem__, index.inside(host_path_of(mount) or source_of(mount)))),
            )
