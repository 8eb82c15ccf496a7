"""Find the volumes and paths through which services on one host would see each other's files, lasting or not."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from gary.spec.host_data import host_path_of, is_network_volume, is_system_path, is_within, source_of
from gary.spec.model import Mount, MountType, Service
from gary.spec.path_index import PathIndex

_SCRATCH: Final = re.compile(r"/(run|tmp|var/log|dev/shm)(/.*)?")
"""The system paths that services write to. Files often mount the others without ``:ro``, but only read them."""
_OF_THE_HOST: Final = re.compile(
    r"(/run/(docker|containerd|podman|crio|dbus|udev|systemd|avahi-daemon|user)|/tmp/\.X11-unix|/var/log/journal)"
    r"([./].*)?"
)
"""The parts of those that the host's own programs write."""


@dataclass(frozen=True, slots=True)
class SharedPath:
    """A volume or path that ``writer`` may write to. ``names``: the services that use all or a part of it, it too."""

    writer: Service
    mount: Mount
    names: frozenset[str]


def shared_paths(application: str, services: Sequence[Service]) -> Iterator[SharedPath]:
    """Yield each local volume and path that one of ``services`` may write to, even if no other uses it."""
    mounts = ((service, mount) for service in services for mount in (*service.mounts, *_log_sockets(service)))
    used = [(service, mount, path) for service, mount in mounts if (path := _path(application, service, mount))]
    users: dict[str, set[str]] = {}
    seeing_inside: dict[str, set[str]] = {}
    for service, mount, path in used:
        users.setdefault(path, set()).add(service.name)
        if not (mount.beside and mount.read_only):
            seeing_inside.setdefault(path, set()).add(service.name)
    index, names = PathIndex(users), dict[str, frozenset[str]]()
    for writer, written, path in used:
        if _may_write(writer, written):
            if path not in names:
                around = (seeing_inside.get(outer, ()) for outer in index.around(path))
                names[path] = frozenset[str]().union(*(users[inner] for inner in index.inside(path)), *around)
            yield SharedPath(writer, written, names[path])


def _path(application: str, service: Service, mount: Mount) -> str:
    """Return the place on the host that ``mount`` shows; empty if no service of the host could have written it."""
    is_upload = mount.read_only and mount.payload is not None
    if is_upload or is_network_volume(mount) or source_of(mount) in service.same_everywhere:
        return ""
    path = host_path_of(mount) or source_of(mount).removeprefix(f"{application}_")
    if path and mount.subpath:
        path = posixpath.normpath(f"{path}/{mount.subpath}")
    if not is_system_path(mount) or mount.target in service.include_data:
        return path
    path = path.removeprefix("/var") if is_within(path, "/var/run") else path
    return path if (_SCRATCH.fullmatch(path) or _is_socket(mount)) and not _OF_THE_HOST.fullmatch(path) else ""


def _may_write(service: Service, mount: Mount) -> bool:
    """A socket must exist before it is mounted, so a service that mounts it is only a client."""
    return (not mount.read_only or mount.target in service.include_data) and not _is_socket(mount)


def _is_socket(mount: Mount) -> bool:
    return mount.type is MountType.BIND and mount.source.endswith((".sock", ".socket"))


def _log_sockets(service: Service) -> Iterator[Mount]:
    """Yield the sockets to which the engine sends the service's logs, as if the service mounted them."""
    for _, value in service.log_options:
        if value.startswith(("unix:///", "unixgram:///")):
            yield Mount(MountType.BIND, value.partition("://")[2], "", read_only=True)
